package stagetest

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"maps"
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"

	"tandem/node/engine"
	"tandem/node/models"
	"tandem/node/models/gguf"
	"tandem/node/models/gguf/gguftest"
)

// publishedDepths are layer counts of released models. llama.cpp derives a model's size class
// from that count, and for some architectures its arithmetic too.
var publishedDepths = map[string][]int{
	"llama": {32, 80}, "qwen2": {28, 48, 64, 80}, "qwen3": {36, 40, 64}, "qwen3moe": {48, 62, 94}, "mistral3": {26, 34, 40},
	"gpt-oss": {24, 36}, "glm4moe": {46, 92}, "qwen35": {32, 64}, "qwen35moe": {40, 48, 60},
	"gemma3": {26, 34, 48, 62}, "gemma4": {30, 48, 60}, "deepseek2": {47, 60, 61}, "minimax-m2": {62}, "qwen3next": {48},
	"nemotron_h": {56}, "nemotron_h_moe": {52},
}

var generate = gguftest.Deep

// Run tests the architectures that package gguftest generates, except those that the driver lacks.
// The sweep of package stagecheck covers those that llama.cpp generates.
func Run(t *testing.T, driver engine.Driver, lacks ...string) {
	for _, arch := range slices.Sorted(maps.Keys(publishedDepths)) {
		if slices.Contains(lacks, arch) {
			continue
		}
		for i, layers := range publishedDepths[arch] {
			t.Run(fmt.Sprint(arch, "/", layers), func(t *testing.T) {
				f := newFixture(t, driver, writeShards(t, generate(arch, layers)))
				every := f.split.Cuts
				// Odd multiples of the step expose a layer pattern with a longer period.
				f.compare(every[0], every[((len(every)+1)/2|1)-1])
				if i == 0 && f.split.Sparse { // stages of single layers lack a kind of cache
					f.compare(every[:5]...)
				} else if i == 0 {
					f.compare(every...)
				}
			})
		}
	}
	if !slices.Contains(lacks, "qwen35") {
		t.Run("mtp", func(t *testing.T) { testMTP(t, driver) })
	}
	for name, test := range map[string]func(*testing.T, engine.Driver){
		"tied": testTied, "shards": testShards, "arrays": testPerLayerArrays, "adapter": testAdapter, "misuse": testMisuse,
	} {
		t.Run(name, func(t *testing.T) { test(t, driver) })
	}
}

// CompareFile tests the stages of a model between some cuts. overrides are as in engine.LoadOptions.
func CompareFile(t *testing.T, driver engine.Driver, path string, overrides map[string]int, cuts ...int) {
	f := newFixture(t, driver, path)
	f.options.Overrides = overrides
	f.compare(cuts...)
}

// RunTrained tests three stages of the model that TANDEM_TEST_MODEL names.
func RunTrained(t *testing.T, driver engine.Driver) {
	f := trained(t, driver)
	third := f.split.Layers / f.split.Step / 3 * f.split.Step
	f.compare(third, 2*third)
}

// RunOnGPU tests stages whose layers are all on a GPU. These backends may fuse operations across
// layers, which a cut prevents, so results are close rather than equal.
func RunOnGPU(t *testing.T, driver engine.Driver) {
	needGPU(t, driver)
	f := newFixture(t, driver, writeShards(t, generate("llama", 4)))
	f.options.GPULayers = -1
	got, worst := f.transcribe(f.stages(1, 3)).outputs, 0.0
	for i, want := range f.transcribe(f.whole()).outputs {
		for rank, top := range want.Logprob.Top {
			worst = max(worst, math.Abs(float64(top.Logprob-got[i].Logprob.Top[rank].Logprob)))
		}
	}
	if t.Logf("log-probabilities differ by up to %.2g", worst); !(worst <= gpuTolerance) {
		t.Errorf("allowed is %g", gpuTolerance)
	}
}

// gpuTolerance is by how much the log-probabilities of stages on a GPU may differ from the whole model's.
const gpuTolerance = 0.01

func needGPU(t *testing.T, driver engine.Driver) {
	if !slices.ContainsFunc(driver.Devices(), func(d engine.Device) bool { return strings.HasSuffix(d.Kind, "gpu") }) {
		t.Skip("no GPU; GGML_VK_VISIBLE_DEVICES=0 selects Mesa's software device")
	}
}

// testMTP covers what Qwen 3.5 files may add: a prediction layer, and a list of recurrent layers.
func testMTP(t *testing.T, driver engine.Driver) {
	w := generate("qwen35", 12)
	var dropped []string
	w.Edit(func(t *gguf.Tensor) {
		if layer := strings.Split(t.Name, ".")[1]; layer == "8" || layer == "9" || layer == "10" {
			dropped = append(dropped, t.Name)
		}
	})
	for _, name := range dropped {
		w.Remove(name)
	}
	w.Edit(func(t *gguf.Tensor) { t.Name = strings.Replace(t.Name, "blk.11.", "blk.8.", 1) })
	const width = 64
	w.Floats("blk.8.nextn.eh_proj.weight", gguf.F32, []uint64{2 * width, width}, make([]float32, 2*width*width))
	w.Floats("blk.8.nextn.enorm.weight", gguf.F32, []uint64{width}, make([]float32, width))
	w.Floats("blk.8.nextn.hnorm.weight", gguf.F32, []uint64{width}, make([]float32, width))
	w.Set("qwen35.block_count", uint32(9))
	w.Set("qwen35.nextn_predict_layers", uint32(1))
	w.Set("qwen35.attention.recurrent_layers", []bool{true, true, true, false, true, true, true, false, false})
	f := newFixture(t, driver, writeShards(t, w))
	f.options.Rollback = 3
	f.compare(4)
}

func testTied(t *testing.T, driver engine.Driver) {
	f := newFixture(t, driver, writeShards(t, gguftest.Named("qwen3", 6)))
	f.options.KVType = "q8_0"
	f.compare(2, 5)
	f.compare()
}

func testShards(t *testing.T, driver engine.Driver) {
	f := newFixture(t, driver, writeShards(t, generate("llama", 6).Shards(5)...))
	f.compare(1, 4)
	f.compare()
}

func testPerLayerArrays(t *testing.T, driver engine.Driver) {
	w := generate("llama", 4)
	w.Set("llama.attention.head_count_kv", []int32{1, 1, 1, 1})
	w.Set("llama.feed_forward_length", []uint32{64, 64, 64, 64})
	newFixture(t, driver, writeShards(t, w)).compare(1)
}

func testAdapter(t *testing.T, driver engine.Driver) {
	m := gguftest.Llama()
	m.Layers = 5
	f := newFixture(t, driver, writeShards(t, m.Writer()))
	plain := f.transcribe(f.whole())
	w := m.OutputAdapter(0.05)
	w.Edit(func(t *gguf.Tensor) { t.Name = strings.Replace(t.Name, "blk.0.", "blk.3.", 1) })
	data := gguftest.Files(w)[0]
	digest := fmt.Sprintf("sha256:%x", sha256.Sum256(data))
	check(t, f.store.PutBlob(t.Context(), digest, bytes.NewReader(data)))
	_, err := f.store.Build(t.Context(), "tuned", models.Recipe{From: f.want.Name, Adapters: map[string]string{"lora.gguf": digest}})
	check(t, err)
	f.use("tuned")
	if reflect.DeepEqual(plain.outputs, f.compare(2, 4).outputs) {
		t.Error("the adapter has no effect")
	}
}

func testMisuse(t *testing.T, driver engine.Driver) {
	f := newFixture(t, driver, writeShards(t, generate("llama", 2)))
	c := f.stages(1)
	row := make([]float32, outputWidth(c[0]))
	first, last := c[0].(engine.StageBackend), c[1].(engine.StageBackend)
	one := func(token engine.Token, pos int) *engine.Batch {
		b := &engine.Batch{}
		b.Add(token, pos, 0, true)
		return b
	}
	check(t, first.DecodeStage(one(5, 0), nil, row))
	_, sampled := sample(first, 0)
	o := f.stageOptions(0, 1)
	o.Stage.Input = true
	_, loaded := driver.Load(t.Context(), o)
	for name, err := range map[string]error{
		"sampling early": sampled, "wrong role": loaded, "Decode": last.Decode(one(5, 0)),
		"no input": last.DecodeStage(one(5, 0), nil, nil), "short output": first.DecodeStage(one(5, 1), nil, row[1:]),
		"unknown token": first.DecodeStage(one(1<<20, 1), nil, row), "empty batch": first.DecodeStage(&engine.Batch{}, nil, nil),
		"position beyond the context": last.DecodeStage(one(5, 1<<20), row, nil),
	} {
		if err == nil {
			t.Errorf("%s: no error", name)
		}
	}
	check(t, last.DecodeStage(one(5, 0), row, nil))
}

// compare requires the stages between cuts to behave as the whole model.
func (f *fixture) compare(cuts ...int) transcript {
	whole, stages := f.whole(), f.stages(cuts...)
	_, checkpoints := whole[0].(engine.Checkpointer)
	f.noRestore = whole[0].Info().Recurrent && !checkpoints
	if f.split.Sparse {
		f.compareInfo(whole[0].Info(), stages)
	}
	want, got := f.transcribe(whole), f.transcribe(stages)
	for i := range want.outputs {
		if !reflect.DeepEqual(got.outputs[i], want.outputs[i]) {
			f.Fatalf("cuts %v: output %d has log-probability %v, the whole model %v", cuts, i, got.outputs[i].Logprob.Logprob, want.outputs[i].Logprob.Logprob)
		}
	}
	if len(want.layers) == 0 && len(whole[0].Info().KV.Layers) > 0 || !slices.Equal(got.layers, want.layers) {
		f.Errorf("cuts %v: the KV rows of the stages' %d layers are not those of the model's %d", cuts, len(got.layers), len(want.layers))
	}
	if a, b := stages[0], whole[0]; a.Vocab().Size() != b.Vocab().Size() || a.Vocab().EOS() != b.Vocab().EOS() || a.Info().ChatTemplate != b.Info().ChatTemplate {
		f.Errorf("cuts %v: the first stage lacks the model's vocabulary or chat template", cuts)
	}
	return got
}

// compareInfo requires stages that are cut from the graph to fit together, and to cache as the whole model does.
func (f *fixture) compareInfo(whole engine.Info, stages chain) {
	var previous engine.Crossing
	for i, stage := range stages {
		info := stage.Info()
		if info.Inlet != previous {
			f.Fatalf("stage %d takes %+v, but gets %+v", i, info.Inlet, previous)
		}
		previous = info.Outlet
		if info.Whole.Used() != whole.Whole.Used() || info.OpaqueState != whole.OpaqueState || (info.StateBytes > 0) != (whole.StateBytes > 0) {
			f.Fatalf("stage %d has whole states %v, opaque ones %v and %d bytes of state; the model %v, %v and %d; %q",
				i, info.Whole, info.OpaqueState, info.StateBytes, whole.Whole, whole.OpaqueState, whole.StateBytes, info.Warnings)
		}
	}
}

// transcript is everything observed of a chain.
type transcript struct {
	outputs []engine.Output
	layers  []string // KV rows; sorted, since sliding-window layers are exported after the others
}

const sequences = 4

// span is a run of tokens of one sequence in a batch.
type span struct {
	seq    engine.SeqID
	tokens int
}

func (f *fixture) transcribe(c chain) (out transcript) {
	var length [sequences]int
	step := func(spans ...span) {
		var b engine.Batch
		for _, s := range spans {
			for i := range s.tokens {
				b.Add((engine.Token(length[s.seq]*37%200)+s.seq+10)%engine.Token(c[0].Vocab().Size()), length[s.seq], s.seq, i >= s.tokens-2)
				length[s.seq]++
			}
		}
		check(f, c.decode(&b))
		for i, wanted := range b.Logits {
			if wanted {
				o, err := sample(c[len(c)-1], i)
				check(f, err)
				out.outputs = append(out.outputs, o)
			}
		}
	}
	step(span{0, 21})                        // two micro-batches
	step(span{0, 1}, span{1, 9}, span{2, 4}) // llama.cpp interleaves these
	step(span{0, 1}, span{2, 1}, span{1, 1}) // and reorders these
	step(span{0, 1}, span{1, 1}, span{2, 1})
	step(span{0, 1}, span{2, 1})
	step(span{1, 1})
	step(span{1, 1}) // reuses the graph
	if f.noRestore {
		return out
	}
	holders := c
	if g, ok := c[0].(*Group); ok {
		holders = g.backends
	}
	for _, stage := range holders {
		out.layers = append(out.layers, f.restore(stage, 0, 3, length[0])...)
	}
	slices.Sort(out.layers)
	length[3] = length[0]
	step(span{3, 2})
	return out
}

// restore exports a sequence, imports it as another, and returns its rows by layer.
func (f *fixture) restore(b engine.Backend, from, to engine.SeqID, tokens int) (layers []string) {
	info := b.Info()
	if info.Whole.Used() {
		state, err := b.(engine.SequenceSaver).AppendSequence(nil, from, math.MaxInt32)
		check(f, err)
		check(f, b.(engine.SequenceSaver).ImportSequence(to, tokens, state))
		return nil
	}
	rows := make([]byte, tokens*info.KV.Bytes())
	if len(rows) > 0 {
		check(f, b.Export(from, 0, tokens, rows))
		check(f, b.Import(to, 0, []engine.Rows{{Tokens: tokens, Data: rows}}))
	}
	if info.StateBytes > 0 {
		state := make([]byte, info.StateBytes)
		check(f, b.(engine.Checkpointer).ExportState(from, state))
		check(f, b.(engine.Checkpointer).ImportState(to, tokens, state))
	}
	for _, l := range info.KV.Layers {
		n := tokens * (l.K.Bytes() + l.V.Bytes())
		if l.K.Values > 1 { // else it stands in for the layers that a stage lacks
			layers = append(layers, string(rows[:n]))
		}
		rows = rows[n:]
	}
	return layers
}

func sample(b engine.Backend, entry int) (engine.Output, error) {
	sampling := engine.Greedy()
	sampling.TopLogprobs = 20
	s, err := b.NewSampler(sampling, nil, nil)
	if err != nil {
		return engine.Output{}, err
	}
	defer s.Close()
	o, err := b.Sample(entry, s, 1)
	if err != nil {
		return o, err
	}
	if top := o.Logprob.Top; math.IsNaN(float64(o.Logprob.Logprob)) || top[0].Logprob == top[len(top)-1].Logprob {
		return o, fmt.Errorf("degenerate logits: %v", top)
	}
	return o, nil
}
