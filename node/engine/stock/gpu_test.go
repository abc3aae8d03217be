package stock

import (
	"bytes"
	"os"
	"slices"
	"testing"

	"tandem/node/engine"
	"tandem/node/models/gguf/gguftest"
)

// TestGPUBuffers restores a sequence from the CPU into GPU buffers and reads it back. It
// computes nothing there, because software Vulkan takes minutes to compile the shaders.
func TestGPUBuffers(t *testing.T) {
	gpu := os.Getenv("TANDEM_TEST_DEVICE")
	if openDriver(t); gpu == "" {
		t.Skip("TANDEM_TEST_DEVICE names no GPU of the stock engine")
	}
	const size, tokens = 64, 40 << 10 // more than the staging buffer holds
	o := engine.LoadOptions{Path: writeModel(t, gguftest.Named("qwen35moe", 8)), Threads: 1, Context: tokens, Batch: size, Sequences: 2}
	cpu, err := load(t.Context(), o)
	must(t, err)
	defer cpu.Close()
	feed(t, cpu, 0, 1, 0, 2*size)
	blocks := slices.Repeat([]engine.Rows{exportRows(t, cpu, 0, 0, size), exportRows(t, cpu, 0, size, 2*size)}, tokens/size/2)
	state := exportState(t, cpu, 0)
	restore := func(m *model) (all []byte) {
		must(t, m.Import(0, 0, blocks))
		must(t, m.ImportState(0, tokens, state))
		must(t, m.Copy(0, 1, tokens))
		must(t, m.withRawState(1, stateWhole, func(raw []byte) error {
			all = slices.Concat(raw, exportRows(t, m, 1, 0, tokens).Data)
			return nil
		}))
		return all
	}
	want := restore(cpu)

	for layers, tensors := range map[int]int{4: 2, 5: 4, 9: 4} { // layers 3 and 7 of 8 have attention
		o.GPUs, o.GPULayers, o.GPUSplit, o.CPUExperts = []string{gpu}, layers, []int{layers}, 6
		m, err := loadWith(t.Context(), o, hooks{probe: func(*model, *engine.Batch) error { return nil }})
		must(t, err)
		defer m.Close()
		m.format, m.info = cpu.format, cpu.info
		m.openQueues()
		offloaded := slices.DeleteFunc(slices.Clone(m.tensors), func(t *tensor) bool { return t.device() != m.gpus[0] })
		if t.Logf("%d layers: %d copy queues", layers, len(m.queues)); len(offloaded) != tensors {
			t.Errorf("%d layers: %d KV tensors on the GPU, want %d", layers, len(offloaded), tensors)
		}
		if !bytes.Equal(restore(m), want) {
			t.Errorf("%d layers: the sequence differs from that on the CPU", layers)
		}
	}
}
