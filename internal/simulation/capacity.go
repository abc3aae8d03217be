package simulation

import (
	"fmt"
	"maps"
	"strings"

	"tandem/node/engine/enginetest"
	"tandem/node/models/gguf"
	"tandem/node/models/gguf/gguftest"
)

// A model's file is small, and its memory is mostly KV: layerMiB for each layer at the shortest
// context. Machines have a few hundred MiB, so that models compete as they do in a home.
//
// The functions here are rough on purpose. They do not share the product's arithmetic, and claim
// that something fits only with a margin.
const (
	layerMiB      = 16
	baseMiB       = 46 // of an engine, whatever the model
	marginMiB     = 24
	gpuReserveMiB = 512
)

// weights identifies a version of a model. The fake engine's text depends on it.
func weights(model string, version int) uint64 {
	w := uint64(version)
	for _, c := range []byte(model) {
		w = w*1009 + uint64(c)
	}
	return w
}

func (m Model) file(version int) ([]byte, error) {
	shape := gguftest.Model{Arch: "llama", Name: m.Name, Layers: m.Layers, Embedding: 32, Heads: 4, KVHeads: 4, HeadDim: 256, FF: 32,
		Context: 4096, Template: gguftest.ChatML, Type: gguf.Q8_0}
	if m.Heavy {
		shape.HeadDim = 16 // 1 MiB of KV
	}
	build := shape.Writer
	if m.Embedder {
		build = shape.Embedder
	}
	w := build()
	w.Set(enginetest.WeightsKey, weights(m.Name, version))
	for layer := range m.Layers {
		if m.Heavy {
			const bytes = (layerMiB - 1) << 20
			w.Tensor(fmt.Sprintf("blk.%d.ballast.weight", layer), gguf.F32, []uint64{32, bytes / 4 / 32}, make([]byte, bytes))
		}
	}
	if m.Whole {
		w.Set(enginetest.WholeKey, uint64(700))          // bytes for each token: the longest prompts take two parts
		w.Set("llama.hyper_connection.count", uint32(2)) // as in such models; only stages that cut the graph run it
	}
	return w.Bytes()
}

func (m Model) needMiB() int64 { return baseMiB + int64(m.Layers)*layerMiB + marginMiB }

func (m Machine) decodes() bool { return !strings.Contains(m.Flags, "--role prefill") }

// holds reports whether a machine can surely serve a model alone.
func (m Machine) holds(model Model) bool { return m.decodes() && model.needMiB() <= m.MemoryMiB }

// mightHold reports whether a model may fit a machine, with all luck.
func (m Machine) mightHold(model Model) bool {
	return baseMiB+int64(model.Layers)*layerMiB <= m.MemoryMiB+m.GPUMiB
}

// stageLayers is how many layers machines surely hold as the stages of a pipeline, to which a node
// offers seven eighths of its RAM.
func stageLayers(machines []Machine) (layers int) {
	for _, m := range machines {
		if m.decodes() {
			layers += int((m.MemoryMiB*7/8 - baseMiB) / (layerMiB + 1))
		}
	}
	return layers
}

// fitTogether reports whether each model has one of its machines, with room for all at once.
func fitTogether(models []Model, machines map[string][]Machine, usedMiB map[string]int64) bool {
	if len(models) == 0 {
		return true
	}
	model := models[0]
	for _, m := range machines[model.Name] {
		full := usedMiB[m.Name] > 0 && strings.Contains(m.Flags, "--max-models 1")
		if full || !m.decodes() || usedMiB[m.Name]+model.needMiB() > m.MemoryMiB {
			continue
		}
		used := maps.Clone(usedMiB)
		used[m.Name] += model.needMiB()
		if fitTogether(models[1:], machines, used) {
			return true
		}
	}
	return false
}
