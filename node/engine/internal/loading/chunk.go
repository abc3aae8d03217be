package loading

import (
	"slices"

	"tandem/node/engine"
)

// OffloadChunk is the Info.ChunkMin of a GPU model with weights in host memory, else 0. llama.cpp
// copies those weights to the GPU for every micro-batch, whatever its length.
func OffloadChunk(o engine.LoadOptions, info engine.Info) int {
	onHost := o.CPUExperts != 0 || o.GPULayers >= 0 && o.GPULayers < info.Layers
	if onHost && slices.ContainsFunc(info.Devices, func(d engine.Device) bool { return d.Kind == "gpu" || d.Kind == "igpu" }) {
		return info.MicroBatch
	}
	return 0
}
