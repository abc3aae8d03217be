package recommend

import (
	"context"
	"io/fs"
	"os"
	"slices"
	"strconv"
	"strings"

	"tandem/internal/platform"
	"tandem/node/engine"
	"tandem/node/engine/install"
)

// idleGPUs are the GPUs that the stock engine would use on a machine that lacks it.
type idleGPUs struct {
	present bool
	devices []engine.Device // nil if only the engine can tell their memory
}

// selectionVariables hide cards from the engine, but not from nvidia-smi or sysfs.
var selectionVariables = []string{"CUDA_VISIBLE_DEVICES", "HIP_VISIBLE_DEVICES", "GGML_VK_VISIBLE_DEVICES"}

// carveOutMax is the most that is taken for an integrated AMD GPU's share of the RAM.
const carveOutMax = 4 << 30

// idleGPUs asks the drivers, if this is a node that lacks the engine and can install it.
func (a *Advisor) idleGPUs(ctx context.Context) idleGPUs {
	if a.fleet == nil || a.env.Config.GPULayers == 0 || !a.library.Provider.CanInstallEngine() || hasGPU(a.runner.Drivers.Devices()) {
		return idleGPUs{}
	}
	found := findGPUs(install.Inspect(ctx), os.DirFS("/"), platform.Name)
	if slices.ContainsFunc(selectionVariables, func(name string) bool { _, set := os.LookupEnv(name); return set }) {
		found.devices = nil
	}
	return found
}

// findGPUs follows the installer, which takes the first backend that can run.
func findGPUs(m install.Machine, root fs.FS, system string) (found idleGPUs) {
	backends := m.Backends(root, system)
	i := slices.IndexFunc(backends, func(backend string) bool { return backend != "cpu" && m.Check(system, backend) == nil })
	if i < 0 {
		return found
	}
	var sizes []int64
	if backends[i] != "rocm" {
		for _, card := range m.Cards {
			sizes = append(sizes, card.MemoryBytes)
		}
	}
	if !strings.HasPrefix(backends[i], "cuda") {
		sizes = append(sizes, amdMemory(root)...)
	}
	found.present = true
	for _, size := range sizes {
		if size >= memoryMin && size <= memoryMax && len(found.devices) < gpusMax {
			found.devices = append(found.devices, device("gpu", len(found.devices), size))
		}
	}
	return found
}

// amdMemory lists the memory of the dedicated cards of Linux's amdgpu driver.
func amdMemory(root fs.FS) (sizes []int64) {
	files, _ := fs.Glob(root, "sys/bus/pci/drivers/amdgpu/*/mem_info_vram_total") // the pattern is valid
	for _, file := range files {
		text, _ := fs.ReadFile(root, file) // a card that cannot be read is not counted
		if size, _ := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64); size > carveOutMax {
			sizes = append(sizes, size)
		}
	}
	return sizes
}

// count plans a machine as it will be once the engine is installed.
func (g idleGPUs) count(mc *machine) {
	if g.devices != nil {
		mc.devices = g.devices
		mc.awaitsEngine = true
		mc.decode = 0 // the rates are the CPU's
		mc.prefill = 0
	}
}

const uncountedGPU = "This leaves out the GPU, which needs the stock engine: run `tandem engine install` first."
