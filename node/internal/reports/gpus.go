package reports

import (
	"cmp"

	"tandem/node/engine"
)

// GPU is a graphics card as its owner knows it.
type GPU struct {
	Name        string `json:"name"`
	MemoryBytes int64  `json:"memory_bytes"`
	Integrated  bool   `json:"integrated,omitempty"` // it shares the host's RAM
}

// GPUsOf picks the GPUs among an engine's devices.
func GPUsOf(devices []engine.Device) (gpus []GPU) {
	for _, d := range devices {
		if d.Kind == "gpu" || d.Kind == "igpu" {
			gpus = append(gpus, GPU{Name: cmp.Or(d.Description, d.Name), MemoryBytes: d.TotalBytes, Integrated: d.Kind == "igpu"})
		}
	}
	return gpus
}
