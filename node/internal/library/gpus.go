package library

// This file finds the GPUs of a node that lacks the stock engine, and installs the engine for them.

import (
	"context"
	"io/fs"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"

	"tandem/cluster/member"
	"tandem/internal/platform"
	"tandem/node/api"
	"tandem/node/engine"
	"tandem/node/engine/install"
)

// IdleGPUs are the GPUs that the stock engine would use on a machine that lacks it.
type IdleGPUs struct {
	Present bool
	Bytes   []int64 // of each; nil if only the engine can tell their memory
}

// selectionVariables hide cards from the engine, but not from nvidia-smi or sysfs.
var selectionVariables = []string{"CUDA_VISIBLE_DEVICES", "HIP_VISIBLE_DEVICES", "GGML_VK_VISIBLE_DEVICES"}

// carveOutMax is the most that is taken for an integrated AMD GPU's share of the RAM.
const carveOutMax = 4 << 30

// IdleGPUs asks the drivers, if this node lacks the engine and can install it.
func (pv *Provider) IdleGPUs(ctx context.Context) IdleGPUs {
	if pv.env.Config.GPULayers == 0 || !pv.CanInstallEngine() || pv.usesGPU() {
		return IdleGPUs{}
	}
	found := findGPUs(install.Inspect(ctx), os.DirFS("/"), platform.Name)
	if slices.ContainsFunc(selectionVariables, func(name string) bool { _, set := os.LookupEnv(name); return set }) {
		found.Bytes = nil
	}
	return found
}

func (pv *Provider) usesGPU() bool {
	return slices.ContainsFunc(pv.runner.Drivers.Devices(), func(d engine.Device) bool { return d.Kind == "gpu" || d.Kind == "igpu" })
}

// findGPUs follows the installer, which takes the first backend that can run.
func findGPUs(m install.Machine, root fs.FS, system string) (found IdleGPUs) {
	backends := m.Backends(root, system)
	i := slices.IndexFunc(backends, func(backend string) bool { return backend != "cpu" && m.Check(system, backend) == nil })
	if i < 0 {
		return found
	}
	found.Present = true
	for _, card := range m.Cards {
		if backends[i] != "rocm" && card.MemoryBytes > 0 {
			found.Bytes = append(found.Bytes, card.MemoryBytes)
		}
	}
	if !strings.HasPrefix(backends[i], "cuda") {
		found.Bytes = append(found.Bytes, amdMemory(root)...)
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

// awaitsGPUs returns the real model that another node serves, if a node without models of its own
// should now call equipGPUs. Whether that model fits here, or is split, depends on the GPUs.
func (pv *Provider) awaitsGPUs() (model string, ok bool) {
	if pv.lookedForGPUs.Load() || !pv.CanInstallEngine() || pv.env.Config.ReplicaDisk == 0 {
		return "", false
	}
	served, _ := pv.fleet.DefaultModel(math.MaxInt64)
	serves := pv.fleet.Snapshot()[member.ID(pv.env.ID)].Member.Serves() // in a pause, the self-test would disturb a game
	return served.Name, serves && served.Name != "" && !isStarter(served.Name)
}

// equipGPUs installs the stock engine if there are GPUs that the first offer would count. A failure
// is only logged, because the node can go on with its CPU.
func (pv *Provider) equipGPUs(ctx context.Context, model string) {
	defer pv.lookedForGPUs.Store(true)
	if pv.IdleGPUs(ctx).Bytes == nil {
		return
	}
	pv.env.Log.Info("installing the GPU's llama.cpp engine for the cluster's default model; --engine embedded prevents that", "model", model)
	if err := pv.install(ctx, func(api.PullProgress) {}); err != nil && ctx.Err() == nil {
		pv.env.Log.Warn("the engine for this machine's GPU could not be installed", "error", err, "remedy", "run `tandem engine install`")
	}
	pv.reportChanged()
}
