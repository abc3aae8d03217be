package program

import "time"

// Attempt is the last order for which this node has restarted.
type Attempt struct {
	Issued  time.Time `json:"issued"`
	Version string    `json:"version"`
	Build   Build     `json:"build"`
	// Ready and Peers are the health of the old program, which the new one must reach.
	Ready bool `json:"ready"`
	Peers int  `json:"peers"`
	// Error is why the node went back to the old program. It is set before the trial and cleared
	// after it, so a power cut counts as a failure.
	Error string `json:"error,omitempty"`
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
