package engine_test

import (
	"context"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"tandem/node/engine"
	"tandem/node/engine/enginetest"
)

// gamingPC has experts on its CPU, and divides a batch into micro-batches as llama.cpp does.
type gamingPC struct {
	*enginetest.Backend
	copying, perToken time.Duration
	cpuStage          bool
	passes            []int // tokens
}

func (pc *gamingPC) Info() engine.Info {
	info := pc.Backend.Info()
	info.CopiesWeights, info.HostBatch = !pc.cpuStage, 31
	return info
}

func (pc *gamingPC) batchTime(b *engine.Batch) (took time.Duration) {
	perSequence := map[engine.SeqID]int{}
	for _, seq := range b.Seq {
		perSequence[seq]++
	}
	var lengths []int
	for _, n := range perSequence {
		lengths = append(lengths, n)
	}
	slices.Sort(lengths)
	done := 0
	for i, n := range lengths {
		if tokens := (n - done) * (len(lengths) - i); tokens > 31 {
			pc.passes = append(pc.passes, tokens)
			took += pc.copying + time.Duration(tokens)*pc.perToken
		} else {
			took += time.Duration(tokens) * 20 * time.Millisecond
		}
		done = n
	}
	return took
}

func (pc *gamingPC) start(t *testing.T, o enginetest.Options) *engine.Engine {
	o.Context, o.Batch, o.ChunkMin, o.Sequences, o.BatchTime = 32768, 2048, 2048, 4, pc.batchTime
	pc.Backend = enginetest.New(o)
	e := engine.NewChecked(pc, engine.Config{}, func(err error) { t.Errorf("invariant: %v", err) })
	t.Cleanup(func() { _ = e.Close(context.Background()) })
	return e
}

// prefill returns the passes of prompts that arrive a millisecond apart.
func (pc *gamingPC) prefill(t *testing.T, e *engine.Engine, lengths ...int) []int {
	pc.passes = nil
	var all []*engine.Sequence
	for _, n := range lengths {
		all = append(all, submit(t, e, engine.Request{Tokens: words(t, prompt(n)), MaxTokens: 1, NoReuse: true}))
		time.Sleep(time.Millisecond)
	}
	for _, s := range all {
		s.Wait()
	}
	return pc.passes
}

func TestASlowCopyKeepsPassesFull(t *testing.T) {
	for copying, most := range map[time.Duration]int{time.Second: 4, 11 * time.Second: 4, 25 * time.Second: 5} {
		synctest.Test(t, func(t *testing.T) {
			pc := &gamingPC{copying: copying, perToken: 200 * time.Microsecond}
			if passes := pc.prefill(t, pc.start(t, enginetest.Options{}), 8000); len(passes) > most {
				t.Errorf("with copies of %v, the passes had %v tokens", copying, passes)
			}
		})
	}
}

func TestSlowTokensShortenPassesButNotForGood(t *testing.T) {
	for _, cpuStage := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			pc := &gamingPC{copying: 4 * time.Second, perToken: 25 * time.Millisecond, cpuStage: cpuStage}
			e := pc.start(t, enginetest.Options{})
			busy := pc.prefill(t, e, 8000)
			if cpuStage && slices.Max(busy) > 1024 || slices.Max(busy[1:]) > 1024 {
				t.Errorf("stage on a CPU %v: on a busy host, the passes had %v tokens", cpuStage, busy)
			}
			pc.perToken = 200 * time.Microsecond
			pc.prefill(t, e, 8000)
			if calm := pc.prefill(t, e, 8000); len(calm) != 4 {
				t.Errorf("stage on a CPU %v: afterwards, the passes had %v tokens", cpuStage, calm)
			}
		})
	}
}

func TestTheMeasuredCopyDecidesWhatTheCPUComputes(t *testing.T) {
	for copying, want := range map[time.Duration]int{time.Second: 2, 8 * time.Second: 1} {
		synctest.Test(t, func(t *testing.T) {
			pc := &gamingPC{copying: copying}
			e := pc.start(t, enginetest.Options{})
			pc.prefill(t, e, 2048+60)
			if passes := pc.prefill(t, e, 2048+300); len(passes) != want {
				t.Errorf("with copies of %v, the passes had %v tokens", copying, passes)
			}
		})
	}
}

func TestShortPromptsShareAPass(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pc := &gamingPC{copying: 4 * time.Second}
		e := pc.start(t, enginetest.Options{})
		pc.prefill(t, e, 1000)
		for _, c := range []struct {
			lengths []int
			passes  int
		}{{[]int{300, 340, 280}, 1}, {[]int{80, 80, 80, 80}, 1}, {[]int{300, 2300}, 2}} {
			if passes := pc.prefill(t, e, c.lengths...); len(passes) != c.passes {
				t.Errorf("prompts of %v tokens took passes of %v", c.lengths, passes)
			}
		}
		// Alone, the CPU would compute the first.
		if passes := pc.prefill(t, e, 60, 60, 60, 60); !slices.Equal(passes, []int{240}) {
			t.Errorf("four prompts of 60 tokens took passes of %v", passes)
		}
	})
}

// savedAt notes the checkpoints that outlast a turn.
type savedAt struct {
	*checkpointed
	all, lasting []int
}

func (s *savedAt) SaveState(c engine.Checkpoint, offset int) int {
	if s.all = append(s.all, len(c.Tokens)); !c.Transient {
		s.lasting = append(s.lasting, len(c.Tokens))
	}
	return s.checkpointed.SaveState(c, offset)
}

// session returns the lasting checkpoints of an agent's first request.
func session(t *testing.T, e *engine.Engine, system, tokens int) []int {
	text := words(t, prompt(tokens))
	saved := &savedAt{checkpointed: &checkpointed{streamed: &streamed{shelved: newShelf(64).open(text, "")}, states: map[string][]byte{}}}
	submit(t, e, engine.Request{Tokens: text, Branches: []int{system}, MaxTokens: 1, Blocks: saved}).Wait()
	if slices.ContainsFunc(saved.all, func(pos int) bool { return pos%64 != 0 }) {
		t.Errorf("of the checkpoints at %v, a longer prompt finds only those at block boundaries", saved.all)
	}
	return saved.lasting
}

// largeState has its periodic checkpoints 8,192 tokens apart.
var largeState = enginetest.Options{Context: 8192, Recurrent: true, StateBytes: 128 << 10}

func TestACheckpointPrecedesTheEndOfTheSystemPrompt(t *testing.T) {
	e, _ := start(t, largeState, engine.Config{})
	if got, want := session(t, e, 7300, 7400), []int{6784, 7296}; !slices.Equal(got, want) {
		t.Errorf("checkpoints at %v, want %v", got, want)
	}
}

func TestALongConversationKeepsPeriodicCheckpoints(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pc := &gamingPC{copying: 4 * time.Second}
		e := pc.start(t, largeState)
		session(t, e, 0, 7001)
		pc.passes = nil
		if saved := session(t, e, 0, 8900); len(pc.passes) != 1 || !slices.Equal(saved, []int{8832}) {
			t.Errorf("a turn across position 8,192 took passes of %v tokens, and left checkpoints at %v", pc.passes, saved)
		}
	})
}

func TestCheckpointsCostNoPass(t *testing.T) {
	for seed := range uint64(20) {
		synctest.Test(t, func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, 1))
			system := 3000 + r.IntN(15000)
			tokens := system + 100 + r.IntN(3000)
			pc := &gamingPC{copying: 4 * time.Second}
			saved := session(t, pc.start(t, largeState), system, tokens)
			if len(pc.passes) > (tokens+2047)/2048 {
				t.Errorf("seed %d: %d tokens took passes of %v", seed, tokens, pc.passes)
			}
			for _, pos := range []int{system - 512, system} {
				if !slices.ContainsFunc(saved, func(at int) bool { return at <= pos && at > pos-2048-512 }) {
					t.Errorf("seed %d: none of the checkpoints %v is shortly before %d", seed, saved, pos)
				}
			}
		})
	}
}
