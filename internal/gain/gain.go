// Package gain estimates what each machine of a cluster is worth: it replays recent requests once as
// they ran, and once without the machine. It has no clock, lock or goroutine.
//
// A replay is needed because a machine also helps the requests that it does not serve. Without it,
// they would queue behind its requests, decode beside them, and reload the models that those evict.
// Comparing two replays, and not a replay with reality, cancels most errors of the model.
package gain

import (
	"cmp"
	"maps"
	"slices"

	"tandem/internal/capacity"
)

// Job is a finished request. Times are in seconds. It is sent between nodes, so fields are added,
// never renamed.
type Job struct {
	Arrival float64 `json:"arrival"`
	Seconds float64 `json:"seconds"` // from its arrival to its end
	// Follows is 1 plus the index of the job that its client waited for, or 0. If that one takes
	// longer, this one arrives later.
	Follows int `json:"follows,omitempty"`

	Model   string   `json:"model"`
	Machine string   `json:"machine"`
	Others  []string `json:"others,omitempty"` // that could have taken it: not away, paused or lost

	Prompt int `json:"prompt"` // tokens, including the cached ones
	Cached int `json:"cached,omitempty"`
	Output int `json:"output,omitempty"`

	// Parts of Seconds. Overhead is outside the engine, such as waking its machine.
	Load     float64 `json:"load,omitempty"`
	Prefill  float64 `json:"prefill,omitempty"`
	Decode   float64 `json:"decode,omitempty"`
	Overhead float64 `json:"overhead,omitempty"`
}

// Machine is a node with its speeds.
type Machine struct {
	Name      string
	Memory    int64            // for models; 0: unknown
	MaxModels int              // 0: no limit
	Models    map[string]Speed // those that fit it
}

// Speed is a model on a machine. Zero values are unknown.
type Speed struct {
	Token       float64 // seconds for the first token of a prompt
	Doubles     float64 // position at which a prompt's token takes twice as long
	Steps       []Step  // by streams, ascending
	StepDoubles float64 // context at which a step takes twice as long
	Slots       int
	Pool        int     // tokens that all slots hold together
	Load        float64 // seconds
	Bytes       int64   // of memory
	Loaded      bool    // now
	Absent      bool    // the machine would have to pull it, which it does only if no other has it
}

// Step is the time between the tokens of some streams.
type Step struct {
	Streams int
	Seconds float64
}

// Effect is what would have become of a job without a machine.
type Effect struct {
	Seconds float64 // that it would have taken longer
	Basis   float64 // its replayed time, if that machine served it: the scale of the estimate's error
	Failed  bool    // no other machine could have served it
}

// Without returns the effects on each job, by the name of each machine that served any.
func Without(jobs []Job, machines []Machine) map[string][]Effect {
	w := newWorld(jobs, machines)
	w.calibrate()
	base := w.replay("")
	effects := map[string][]Effect{}
	for _, j := range jobs {
		if effects[j.Machine] != nil {
			continue
		}
		effects[j.Machine] = make([]Effect, len(jobs))
		for i, r := range w.replay(j.Machine) {
			e := Effect{Failed: r.failed}
			if !r.failed {
				e.Seconds = r.seconds() - base[i].seconds()
			}
			if !r.failed && jobs[i].Machine == j.Machine {
				e.Basis = base[i].seconds()
			}
			effects[j.Machine][i] = e
		}
	}
	return effects
}

// site is a model on a machine.
type site struct{ machine, model string }

// world is what all replays of some jobs share.
type world struct {
	jobs     []Job
	machines map[string]Machine
	names    []string         // of the machines, sorted
	speeds   map[site]Speed   // completed from the jobs
	scales   map[site]float64 // by which the real jobs there were slower than speeds says
	warm     map[site]bool    // loaded when the first job arrived
}

func newWorld(jobs []Job, machines []Machine) *world {
	w := &world{jobs: jobs, machines: map[string]Machine{}, speeds: map[site]Speed{}, scales: map[site]float64{}, warm: map[site]bool{}}
	for _, m := range machines {
		w.machines[m.Name] = m
		for model, speed := range m.Models {
			w.speeds[site{m.Name, model}] = speed
			w.warm[site{m.Name, model}] = speed.Loaded
		}
	}
	first := map[site]float64{}
	for _, j := range jobs {
		at := site{j.Machine, j.Model}
		if _, known := w.machines[j.Machine]; !known {
			w.machines[j.Machine] = Machine{}
		}
		if arrival, seen := first[at]; !seen || j.Arrival < arrival {
			first[at] = j.Arrival
			w.warm[at] = j.Load == 0
		}
		w.speeds[at] = w.speeds[at].or(observed(j))
	}
	w.names = slices.Sorted(maps.Keys(w.machines))
	return w
}

// observed is what one job says of its machine.
func observed(j Job) Speed {
	s := Speed{Token: j.Prefill / float64(max(1, j.Prompt-j.Cached)), Load: j.Load}
	if j.Output > 1 && j.Decode > 0 {
		s.Steps = []Step{{1, j.Decode / float64(j.Output-1)}}
	}
	return s
}

// or fills in what is unknown.
func (s Speed) or(other Speed) Speed {
	if s.Token <= 0 {
		s.Token, s.Doubles = other.Token, other.Doubles
	}
	if len(s.Steps) == 0 {
		s.Steps, s.StepDoubles = other.Steps, other.StepDoubles
	}
	s.Slots = cmp.Or(s.Slots, other.Slots)
	s.Pool = cmp.Or(s.Pool, other.Pool)
	s.Load = cmp.Or(s.Load, other.Load)
	s.Bytes = cmp.Or(s.Bytes, other.Bytes)
	return s
}

// step is the time between tokens with some streams.
func (s Speed) step(streams int) float64 {
	return capacity.StepTime(s.Steps, float64(streams), func(p Step) (int, float64) { return p.Streams, p.Seconds })
}

// calibrate scales the speeds so that the replay as it ran takes as long as the real jobs did.
func (w *world) calibrate() {
	const rounds, scaleMax = 3, 4.0
	for range rounds {
		real, replayed := map[site]float64{}, map[site]float64{}
		for i, r := range w.replay("") {
			j := w.jobs[i]
			real[site{j.Machine, j.Model}] += j.Seconds - j.Load - j.Overhead
			replayed[site{j.Machine, j.Model}] += r.seconds() - j.Load - j.Overhead
		}
		for at, seconds := range real {
			if seconds > 0 && replayed[at] > 0 {
				w.scales[at] = min(max(cmp.Or(w.scales[at], 1)*seconds/replayed[at], 1/scaleMax), scaleMax)
			}
		}
	}
}
