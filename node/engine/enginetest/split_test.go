package enginetest_test

import (
	"encoding/json"
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"tandem/node/engine"
	"tandem/node/engine/enginetest"
	"tandem/node/internal/pipeline/group"
	"tandem/node/internal/pipeline/wire"
	"tandem/node/models/gguf"
	"tandem/node/models/gguf/gguftest"
	"tandem/node/models/slice"
)

const (
	splitPrompt = "a prompt"
	splitTokens = 20
	wholeStep   = 120 * time.Millisecond
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func modelFile(t *testing.T, w *gguf.Writer, weights uint64) string {
	w.Set(enginetest.WeightsKey, weights)
	path := filepath.Join(t.TempDir(), "model.gguf")
	check(t, os.WriteFile(path, gguftest.Files(w)[0], 0o600))
	return path
}

// sliceFile stores a slice whose weights are zeros.
func sliceFile(t *testing.T, model string, p slice.Part) string {
	index, err := p.Plan([]string{model}, nil)
	check(t, err)
	dir := t.TempDir()
	for _, f := range index.Files {
		path := filepath.Join(dir, f.Name)
		check(t, errors.Join(os.WriteFile(path, f.Head, 0o600), os.Truncate(path, f.Size)))
	}
	data, err := json.Marshal(index)
	check(t, errors.Join(err, os.WriteFile(filepath.Join(dir, slice.IndexFile), data, 0o600)))
	return index.Stage(dir).Path
}

func loadFile(t *testing.T, path string, role engine.StageOptions) *enginetest.Backend {
	b, err := enginetest.Load(engine.LoadOptions{Path: path, Stage: role}, enginetest.Options{StepTime: wholeStep})
	check(t, err)
	return b
}

// write generates text by sampling from last. The prompt is a step without logits, and one with.
func write(t *testing.T, last *enginetest.Backend, decode func(*engine.Batch) error) string {
	tokens, _ := enginetest.Vocab{}.Tokenize(splitPrompt, false)
	sampler, err := last.NewSampler(engine.Sampling{TopLogprobs: -1}, tokens, nil)
	check(t, err)
	var batch engine.Batch
	for pos, token := range tokens[:len(tokens)-1] {
		batch.Add(token, pos, 0, false)
	}
	check(t, decode(&batch))
	for range splitTokens {
		batch.Reset()
		batch.Add(tokens[len(tokens)-1], len(tokens)-1, 0, true)
		check(t, decode(&batch))
		out, err := last.Sample(0, sampler, len(tokens))
		check(t, err)
		tokens = append(tokens, out.Token)
	}
	return enginetest.Vocab{}.Text(tokens)
}

func wholeText(t *testing.T, weights uint64) string {
	b := enginetest.New(enginetest.Options{Weights: weights})
	return write(t, b, b.Decode)
}

func faults(parts []*enginetest.Backend) (err error) {
	for _, b := range parts {
		err = errors.Join(err, b.Faults())
	}
	return err
}

func TestWeightsNameTheFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := loadFile(t, modelFile(t, gguftest.Llama().Writer(), 7), engine.StageOptions{})
		if got := write(t, b, b.Decode); got != wholeText(t, 7) || got == wholeText(t, 8) || got == wholeText(t, 0) {
			t.Errorf("got %q, want %q and no other model's text", got, wholeText(t, 7))
		}
	})
}

// exportRows returns the KV of the prompt without its last token.
func exportRows(t *testing.T, b *enginetest.Backend) []engine.Rows {
	rows := engine.Rows{Tokens: len(splitPrompt) - 1}
	rows.Data = make([]byte, rows.Tokens*b.Info().KV.Bytes())
	check(t, b.Export(0, 0, rows.Tokens, rows.Data))
	return []engine.Rows{rows}
}

// restoreFrom gives each part the KV of the one at its index in sources.
func restoreFrom(t *testing.T, parts []*enginetest.Backend, sources ...int) {
	var rows [][]engine.Rows
	for _, source := range sources {
		rows = append(rows, exportRows(t, parts[source]))
	}
	for i, b := range parts {
		check(t, b.Import(0, 0, rows[i]))
	}
}

func TestStages(t *testing.T) {
	const width = 8
	for name, c := range map[string]struct {
		right   bool
		tamper  func(in, earlier []float32) // with the input of the last stage in the first step
		sources []int
		other   bool // the middle stage is of another model
	}{
		"intact":               {right: true},
		"restored":             {right: true, sources: []int{0, 1, 2}},
		"swapped KV":           {sources: []int{1, 0, 2}},
		"another model":        {other: true},
		"a wrong activation":   {tamper: func(in, _ []float32) { in[width+3]++ }},
		"missing activations":  {tamper: func(in, _ []float32) { clear(in) }},
		"a skipped stage":      {tamper: func(in, earlier []float32) { copy(in, earlier) }},
		"reversed activations": {tamper: func(in, _ []float32) { slices.Reverse(in) }},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := gguftest.Llama()
				m.Layers = 6
				var stages []*enginetest.Backend
				for i, p := range []slice.Part{{From: 0, To: 1}, {From: 1, To: 3}, {From: 3, To: 6}} {
					weights := uint64(7)
					if c.other && i == 1 {
						weights++
					}
					stages = append(stages, loadFile(t, sliceFile(t, modelFile(t, m.Writer(), weights), p), engine.StageOptions{Input: i > 0, Output: i < 2}))
				}
				got := write(t, stages[2], func(b *engine.Batch) (err error) {
					rows := [4][]float32{1: make([]float32, b.Len()*width), 2: make([]float32, b.Len()*width)}
					first := b.Pos[0] == 0
					for i, s := range stages {
						if first && i == 2 && c.tamper != nil {
							c.tamper(rows[2], rows[1])
						}
						start := time.Now()
						err = errors.Join(err, s.DecodeStage(b, rows[i], rows[i+1]))
						if took, want := time.Since(start), wholeStep*time.Duration(i+1)/6; took != want {
							t.Fatalf("stage %d took %v, want %v", i, took, want)
						}
					}
					if first && c.sources != nil {
						restoreFrom(t, stages, c.sources...)
					}
					return err
				})
				if want := wholeText(t, 7); (got == want) != c.right || (faults(stages) == nil) != c.right {
					t.Errorf("got %q, unsplit %q; faults: %v", got, want, faults(stages))
				}
			})
		})
	}
}

func TestTensorRanks(t *testing.T) {
	for name, c := range map[string]struct {
		right   bool
		addends []int // the ranks whose shares make up a sum
		sources []int
	}{
		"intact":          {right: true, addends: []int{0, 1, 2}},
		"restored":        {right: true, addends: []int{0, 1, 2}, sources: []int{0, 1, 2}},
		"swapped KV":      {addends: []int{0, 1, 2}, sources: []int{1, 0, 2}},
		"a missing share": {addends: []int{1, 2}},
		"a share twice":   {addends: []int{1, 1, 2}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				model, shares := modelFile(t, gguftest.Divisible("llama"), 7), []int{1, 1, 2}
				header, err := gguf.Open(model)
				check(t, err)
				var ranks []*enginetest.Backend
				for i := range shares {
					p := slice.Part{To: header.Layers, Rank: &slice.Rank{Shares: shares, Index: i}}
					ranks = append(ranks, loadFile(t, sliceFile(t, model, p), engine.StageOptions{Rank: true, Output: i < 2}))
				}
				got := write(t, ranks[2], func(b *engine.Batch) error {
					var sent, done sync.WaitGroup
					var codec wire.Sums // 8 bits
					messages, errs, start := make([][]byte, len(ranks)), make([]error, len(ranks)), time.Now()
					sent.Add(len(ranks))
					for i, r := range ranks {
						done.Go(func() {
							errs[i] = r.DecodeRank(b, func(p *engine.Partial) error {
								if took, want := time.Since(start), wholeStep*time.Duration(shares[i])/4; took != want {
									t.Errorf("rank %d took %v, want %v", i, took, want)
								}
								messages[i] = codec.Encode(nil, 1, p)
								sent.Done()
								sent.Wait()
								clear(p.Rows)
								for _, addend := range c.addends {
									codec.Add(p, messages[addend])
								}
								r.Steps() // must not block during an exchange
								return nil
							})
						})
					}
					done.Wait()
					if b.Pos[0] == 0 && c.sources != nil {
						restoreFrom(t, ranks, c.sources...)
					}
					return errors.Join(errs...)
				})
				if want := wholeText(t, 7); (got == want) != c.right || (faults(ranks) == nil) != c.right {
					t.Errorf("got %q, unsplit %q; faults: %v", got, want, faults(ranks))
				}
			})
		})
	}
}

func TestExpertHelpers(t *testing.T) {
	for name, helpers := range map[string][]int{"intact": {0, 1}, "a missing helper": {0}, "a helper twice": {1, 1}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				model := modelFile(t, gguftest.Divisible("qwen3moe"), 7)
				header, err := gguf.Open(model)
				check(t, err)
				file := func(index int) string {
					return sliceFile(t, model, slice.Part{To: header.Layers, Rank: &slice.Rank{Experts: true, Shares: []int{1, 1, 1}, Index: index}})
				}
				var peers []group.Peer
				for _, index := range helpers {
					experts, err := enginetest.LoadExperts(file(index), enginetest.Options{StepTime: wholeStep})
					check(t, err)
					near, far := net.Pipe()
					defer near.Close()
					go func() { _ = group.Help(far, wire.Sums{}, experts, 1<<20) }() // until near is closed
					peers = append(peers, group.Peer{Link: near})
				}
				main, rank := loadFile(t, file(2), engine.StageOptions{Rank: true}), group.NewRank(append(peers, group.Peer{}), wire.Sums{}, true)
				start := time.Now()
				got := write(t, main, func(b *engine.Batch) error {
					return rank.Step(func(exchange func(*engine.Partial) error) error { return main.DecodeRank(b, exchange) })
				})
				if took, want := time.Since(start), (splitTokens+1)*wholeStep/3; took != want {
					t.Errorf("it took %v, want %v", took, want)
				}
				if want, right := wholeText(t, 7), name == "intact"; (got == want) != right || (main.Faults() == nil) != right {
					t.Errorf("got %q, unsplit %q; faults: %v", got, want, main.Faults())
				}
			})
		})
	}
}
