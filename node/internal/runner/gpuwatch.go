package runner

import (
	"time"

	"tandem/node/engine"
	"tandem/node/models"
)

// gpuLookInterval is between two looks for a missing GPU while models stay loaded.
const gpuLookInterval = time.Minute

// lookForGPUs puts a GPU to use that has appeared since the last look.
func (s *Supervisor) lookForGPUs() {
	s.mu.Lock()
	s.looked = time.Now()
	s.mu.Unlock()
	if s.env.Engines().LookForGPUs() {
		s.followEngine()
	}
}

// watchGPUs is lookForGPUs after a request, so that an idle node starts no process. It does not wait.
func (s *Supervisor) watchGPUs() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.looked) >= gpuLookInterval {
		s.looked = time.Now()
		s.env.Go(s.lookForGPUs)
	}
}

// onCPU reports whether a model is loaded whole, with no layer on a GPU.
func (rn *Runner) onCPU(spec engine.Spec) bool {
	m := rn.Serving(spec)
	return m != nil && m.Pipeline == nil && m.layout.Offload.Layers == 0
}

// WeightsOnCPU is the bytes of a model's layers that are not on a GPU, as it is loaded or would be.
func (rn *Runner) WeightsOnCPU(m models.Model) int64 {
	offer := rn.Layouts.LocalOffer(m)
	memory := offer.Memory
	if loaded := rn.Serving(GenerateSpec(m)); loaded != nil && loaded.Pipeline == nil {
		memory = loaded.layout.Memory
	}
	if memory.Device == 0 {
		return m.Size
	}
	return min(max(0, memory.Weights-offer.inputBytes), m.Size)
}
