package engine

import (
	"slices"

	"tandem/node/internal/layout"
)

// Sizes and placement of models; package layout documents them.
type (
	Device        = layout.Device
	Geometry      = layout.Geometry
	LayerGeometry = layout.LayerGeometry
	Layout        = layout.Layout
	LayoutRequest = layout.LayoutRequest
	Memory        = layout.Memory
	NoMemoryError = layout.NoMemoryError
	Offload       = layout.Offload
	Shape         = layout.Shape
	Sharing       = layout.Sharing
)

// PlanLayout chooses context, slots and placement. If nothing fits, the error is a *NoMemoryError.
func PlanLayout(r LayoutRequest) (Layout, error) { return layout.PlanLayout(r) }

// FixedLayout places r.Shape, whose context and slots are given, without a compact window.
func FixedLayout(r LayoutRequest) (Layout, error) { return layout.FixedLayout(r) }

// PlanReplica places another copy of a loaded layout on GPUs that are not taken.
func PlanReplica(r LayoutRequest, first Layout, taken []string) (Layout, bool) {
	return layout.PlanReplica(r, first, taken)
}

// ContextLimit is the largest Need that a node should accept for a model that fits.
func ContextLimit(r LayoutRequest) int { return layout.ContextLimit(r) }

// EstimateMemory tells what a model will take before it is loaded.
func EstimateMemory(g Geometry, s Shape) (Memory, error) { return layout.EstimateMemory(g, s) }

// KVBits is the number of bits of one value of a KV type.
func KVBits(kvType string) (float64, error) { return layout.KVBits(kvType) }

// PlaceLayers chooses the fastest GPUs for what s wants of a model.
func PlaceLayers(g Geometry, s Shape, devices []Device) (Offload, error) {
	return layout.PlaceLayers(g, s, devices)
}

// GPUCapacity is what models may take together on GPUs with memory of their own.
func GPUCapacity(devices []Device) int64 { return layout.GPUCapacity(devices) }

// HostCapacity is the host memory that the models of this process may take together.
func HostCapacity() int64 { return layout.HostCapacity() }

// CountProcess makes HostCapacity count a worker's memory as this process's, until forget is called.
func CountProcess(pid int) (forget func()) { return layout.CountProcess(pid) }

// HasLearnedPositions reports whether an architecture cannot compute beyond its trained context.
func HasLearnedPositions(architecture string) bool {
	return slices.Contains([]string{"bert", "gpt2", "starcoder", "mpt"}, architecture)
}
