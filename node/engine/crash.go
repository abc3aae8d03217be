package engine

// CrashError reports that a backend is permanently lost, with all its KV. The request can
// continue on another engine, or after the model has been loaded again.
type CrashError struct {
	Kind   string `json:"kind"`
	Detail string `json:"detail,omitempty"`
	// InFlight is set for the call that was running, which may be the cause.
	InFlight bool `json:"in_flight,omitempty"`
	// Drafting tells Supervised.OnCrash that the running step verified or predicted draft tokens.
	Drafting bool `json:"-"`
	// Overlapping tells it that a step had been submitted, and not yet awaited.
	Overlapping bool `json:"-"`
}

// Values of CrashError.Kind.
const (
	CrashFault  = "crash"
	CrashHang   = "hang"
	CrashMemory = "out_of_memory"
	CrashKilled = "killed"     // from outside
	CrashStage  = "stage_lost" // of a pipeline

	CrashFileChanged = "file_changed" // see Config.CheckWeights
)

func (e *CrashError) Error() string { return "engine failure (" + e.Kind + "): " + e.Detail }

// Supervised is a Backend that can be lost as a whole.
type Supervised interface {
	// OnCrash registers fn, which is called at most once, before any call returns a
	// *CrashError, or immediately if the backend is already lost. Close is no crash.
	OnCrash(fn func(*CrashError))
}

// SetGPUBudget replaces PoolConfig.GPUBudget, for a driver with other devices.
func (p *Pool) SetGPUBudget(bytes int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.config.GPUBudget = bytes
}

// SetGPUOverflows replaces PoolConfig.GPUOverflows.
func (p *Pool) SetGPUOverflows(overflows bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.config.GPUOverflows = overflows
}
