package program

import "time"

// Attempt is the last order for which this node has restarted.
type Attempt struct {
	Issued  time.Time `json:"issued"`
	Version string    `json:"version"`
	Build   Build     `json:"build"`
	Back    bool      `json:"back,omitempty"` // see Order
	// Repeated says that an earlier attempt for this order was Interrupted.
	Repeated bool `json:"repeated,omitempty"`
	Health        // of the old program, which the new one must reach
	// Error is why the node went back to the old program. It is set before the trial and cleared
	// after it, so a power cut counts as a failure.
	Error string `json:"error,omitempty"`
}

// Health is what works on a node. Release 0.5.0 records nothing about GPUs.
type Health struct {
	Ready bool     `json:"ready"`
	Peers int      `json:"peers"`
	GPUs  int      `json:"gpus,omitempty"`   // that the engine may use
	OnGPU []string `json:"on_gpu,omitempty"` // the loaded models that use one
}

// Interrupted is the Error of an Attempt whose trial has not ended.
const Interrupted = "the node was stopped during the upgrade"

// Attempt is zero if there was none.
func (s Store) Attempt() (a Attempt) {
	s.Load(attemptRecord, &a)
	return a
}

// SaveAttempt replaces the Attempt.
func (s Store) SaveAttempt(a Attempt) error { return s.Save(attemptRecord, a) }

// trial is what the new program has found. An exit status alone could come from any program.
type trial struct {
	Version string `json:"version"`
	Error   string `json:"error,omitempty"`
}

// EndTrial records the health of the program on trial. problem is nil if it is healthy.
func (s Store) EndTrial(version string, problem error) error {
	result := trial{Version: version}
	if problem != nil {
		result.Error = problem.Error()
	}
	return s.Save(trialRecord, result)
}
