package graphcut

import (
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"slices"
	"testing"
)

const (
	opCompute = 1 + iota
	opView
	opWrite
)

var views = Views{opView, opView, opView, opView}

func named(t *Tensor, format string, args ...any) *Tensor {
	copy(t.Name[:], fmt.Sprintf(format, args...))
	return t
}

// randomGraph has layers that read any earlier result, a mask, the tokens and the caches of earlier layers.
func randomGraph(seed uint64, layers int) (nodes []*Tensor) {
	random := rand.New(rand.NewPCG(seed, 0))
	add := func(op int32, viewOf *Tensor, sources ...*Tensor) *Tensor {
		t := named(&Tensor{Op: op, ViewOf: viewOf, Shape: [4]int64{1, 1, 1, 1}}, "node %d", len(nodes))
		t.Strides[3] = uintptr(1 + random.IntN(3))
		copy(t.Sources[:], sources)
		nodes = append(nodes, t)
		return t
	}
	stored := func(format string, args ...any) *Tensor { return named(&Tensor{Buffer: 1}, format, args...) }
	tokens := named(&Tensor{Flags: flagInput}, "inp_tokens")
	mask := add(opCompute, nil, tokens)
	results := []*Tensor{add(opCompute, nil, stored("token_embd.weight"), tokens)}
	earlier := func() *Tensor {
		t := results[max(random.IntN(len(results)), random.IntN(len(results)))]
		if random.IntN(3) == 0 {
			return add(opView, t, t)
		}
		return t
	}
	var caches []*Tensor
	for layer := range layers {
		x := add(opCompute, nil, results[len(results)-1], earlier())
		x = add(opCompute, nil, stored("blk.%d.a.weight", layer), x, earlier())
		if layer == 0 || random.IntN(3) > 0 {
			cache := stored("renamed %d", layer)
			caches = append(caches, cache)
			add(opWrite, cache, x, tokens, cache)
		}
		cache := caches[len(caches)-1]
		attended := add(opCompute, nil, x, add(opView, cache, cache), mask)
		results = append(results, x, attended, add(opCompute, nil, attended, stored("blk.%d.b.weight", layer)))
	}
	add(opCompute, nil, results[len(results)-1], stored("output.weight"), named(&Tensor{Flags: flagInput}, "out_ids"))
	return nodes
}

// machine computes nodes as hashes, and notes the stored tensors that it reads.
type machine struct {
	values map[*Tensor]uint64
	read   []*Tensor
}

func (m *machine) compute(t *Tensor) uint64 {
	if value, known := m.values[t]; known {
		return value
	}
	if t.IsStored() {
		m.read = append(m.read, t)
	}
	h := fnv.New64a()
	fmt.Fprint(h, t)
	for _, source := range t.Sources {
		if source != nil {
			fmt.Fprint(h, m.compute(source))
		}
	}
	if m.values[t] = h.Sum64(); t.Op == opWrite {
		m.values[t.ViewOf] = h.Sum64()
	}
	return h.Sum64()
}

func TestStagesEqualTheWholeGraph(t *testing.T) {
	const layers = 6
	for seed := range uint64(300) {
		whole := machine{values: map[*Tensor]uint64{}}
		var want, got uint64
		for _, node := range randomGraph(seed, layers) {
			want = whole.compute(node)
		}
		random := rand.New(rand.NewPCG(seed, 1))
		var sent []uint64
		for from, to := 0, 0; from < layers; from = to {
			to = min(layers, from+1+random.IntN(3))
			nodes := randomGraph(seed, layers)
			stage := Analyze(nodes, Options{Views: views, Layers: layers, TablesFirst: true}).Stage(from, to)
			if len(stage.In) != len(sent) {
				t.Fatalf("seed %d: layer %d takes %d tensors, and gets %d", seed, from, len(stage.In), len(sent))
			}
			m := machine{values: map[*Tensor]uint64{}}
			substitutes := map[*Tensor]*Tensor{}
			for i, result := range stage.In {
				substitutes[result] = &Tensor{Op: opCompute}
				m.values[substitutes[result]] = sent[i]
			}
			Substitute(nodes, substitutes)
			computed := WithSources(nodes, stage.Own)
			for i, node := range computed {
				if slices.ContainsFunc(node.Sources[:], func(s *Tensor) bool { return slices.Contains(nodes, s) && !slices.Contains(computed[:i], s) }) {
					t.Fatalf("seed %d: ggml would insert a source before %s", seed, node)
				}
				got = m.compute(node)
			}
			if !slices.IsSortedFunc(computed, func(a, b *Tensor) int { return slices.Index(nodes, a) - slices.Index(nodes, b) }) {
				t.Fatalf("seed %d: layers %d to %d have lost the graph's order", seed, from, to-1)
			}
			sent = nil
			for _, result := range stage.Out {
				if passing := substitutes[result]; passing != nil {
					result = passing
				}
				sent = append(sent, m.compute(result))
			}
			foreign := func(w *Tensor) bool {
				return w.Layer() >= to || w.Layer() >= 0 && w.Layer() < from || w.String() == "token_embd.weight" && from > 0
			}
			if i := slices.IndexFunc(m.read, foreign); i >= 0 {
				t.Fatalf("seed %d: layers %d to %d read %s", seed, from, to-1, m.read[i])
			}
		}
		if got != want {
			t.Fatalf("seed %d: the stages compute another result", seed)
		}
	}
}
