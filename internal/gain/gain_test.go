package gain

import (
	"fmt"
	"math"
	"math/rand/v2"
	"testing"
)

// speed decodes 10 tokens/s for one stream at a time, and prefills in no time.
func speed(slowdown float64) Speed {
	return Speed{Token: 1e-9, Steps: []Step{{1, 0.1 * slowdown}}, Slots: 1, Load: 5, Bytes: 6, Loaded: true}
}

func machineWith(name string, s Speed, models ...string) Machine {
	m := Machine{Name: name, Memory: 100, Models: map[string]Speed{}}
	for _, model := range models {
		m.Models[model] = s
	}
	return m
}

// chat takes 10 s at speed(1).
func chat(arrival float64, model, machine string, others ...string) Job {
	return Job{Arrival: arrival, Seconds: 10, Decode: 10, Model: model, Machine: machine, Others: others, Prompt: 1, Output: 101}
}

func sum(effects []Effect) (seconds float64, failed int) {
	for _, e := range effects {
		if seconds += e.Seconds; e.Failed {
			failed++
		}
	}
	return seconds, failed
}

func TestGainOfAttic(t *testing.T) {
	desk, attic := machineWith("desk", speed(1), "a"), machineWith("attic", speed(1), "a", "b")
	following := func(j Job, index int) Job {
		j.Follows = index + 1
		return j
	}
	cold := speed(1)
	cold.Loaded = false
	small := Machine{Name: "desk", Memory: 10, Models: map[string]Speed{"a": speed(1), "b": cold}}
	large := small
	large.Memory = 12
	pooled := func(tokens int) Machine {
		s := speed(1)
		s.Slots = 4
		s.Pool = tokens
		return machineWith("desk", s, "a")
	}
	atOnce := []Job{chat(0, "a", "desk", "attic"), chat(1, "a", "attic", "desk")}
	inTurn := []Job{chat(0, "a", "desk", "attic"), chat(20, "b", "attic", "desk"), chat(40, "a", "desk", "attic"), chat(60, "b", "attic", "desk")}
	for _, c := range []struct {
		name    string
		desk    Machine
		jobs    []Job
		seconds float64
		failed  int
	}{
		{"it served nothing", desk, []Job{chat(0, "a", "desk", "attic")}, 0, 0},
		{"desk was idle", desk, []Job{chat(0, "a", "desk", "attic"), chat(20, "a", "attic", "desk")}, 0, 0},
		{"a shorter queue", desk, []Job{chat(0, "a", "desk", "attic"), chat(1, "a", "attic", "desk")}, 9, 0},
		{"a shorter queue for desk's own job", desk, []Job{chat(0, "a", "attic", "desk"), chat(1, "a", "desk", "attic")}, 9, 0},
		{"desk's pool holds both", pooled(204), atOnce, 0, 0},
		{"desk has free slots, but no rows", pooled(203), atOnce, 9, 0},
		{"faster decode", machineWith("desk", speed(3), "a"), []Job{chat(0, "a", "attic", "desk")}, 20, 0},
		{"a client that waits does not queue behind itself", machineWith("desk", speed(3), "a"),
			[]Job{chat(0, "a", "attic", "desk"), following(chat(11, "a", "attic", "desk"), 0)}, 40, 0},
		{"avoided swaps", small, inTurn, 15, 0},
		{"one load where both models fit", large, inTurn, 5, 0},
		{"a model that fits only there", desk, []Job{chat(0, "b", "attic", "desk")}, 0, 1},
		{"desk was lost or away", desk, []Job{chat(0, "a", "attic")}, 0, 1},
	} {
		seconds, failed := sum(Without(c.jobs, []Machine{c.desk, attic})["attic"])
		if math.Abs(seconds-c.seconds) > 0.01 || failed != c.failed {
			t.Errorf("%s: %.2f s and %d failed, want %v s and %d", c.name, seconds, failed, c.seconds, c.failed)
		}
	}
}

// Equal machines that both report twice their real speed gain nothing from each other's idle time.
func TestWrongSpeedsCancel(t *testing.T) {
	machines := []Machine{machineWith("desk", speed(0.5), "a"), machineWith("attic", speed(0.5), "a")}
	if seconds, _ := sum(Without([]Job{chat(0, "a", "attic", "desk")}, machines)["attic"]); math.Abs(seconds) > 0.01 {
		t.Errorf("one job: %.2f s, want 0", seconds)
	}
	jobs := []Job{chat(0, "a", "desk", "attic"), chat(0, "a", "attic", "desk")}
	if seconds, _ := sum(Without(jobs, machines)["attic"]); math.Abs(seconds-10) > 0.01 {
		t.Errorf("two jobs at once: %.2f s, want 10", seconds)
	}
}

func TestEveryRandomJobEnds(t *testing.T) {
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 0))
		maybe := func(limit float64) float64 { return float64(rng.IntN(3)) * rng.Float64() * limit }
		name := func(kind string) string { return fmt.Sprint(kind, rng.IntN(3)) }
		var machines []Machine
		for i := range 2 { // machine2 is unknown
			m := Machine{Name: fmt.Sprint("machine", i), Memory: rng.Int64N(20), MaxModels: rng.IntN(3), Models: map[string]Speed{}}
			for range 3 {
				s := Speed{Token: maybe(0.01), Doubles: maybe(5000), Slots: rng.IntN(4), Pool: int(maybe(2000)), Load: maybe(5), Bytes: rng.Int64N(15), Loaded: rng.IntN(2) == 0}
				for streams := range rng.IntN(3) {
					s.Steps = append(s.Steps, Step{1 + 3*streams, maybe(0.1)})
				}
				m.Models[name("model")] = s
			}
			machines = append(machines, m)
		}
		var jobs []Job
		for i := range 40 {
			jobs = append(jobs, Job{Arrival: -maybe(900), Seconds: maybe(20), Follows: rng.IntN(i + 3), Model: name("model"), Machine: name("machine"),
				Others: []string{name("machine"), name("machine")}, Prompt: rng.IntN(2000), Cached: rng.IntN(500), Output: rng.IntN(200),
				Load: maybe(2), Prefill: maybe(2), Decode: maybe(5), Overhead: maybe(1)})
		}
		w := newWorld(jobs, machines)
		w.calibrate()
		for _, without := range []string{"", "machine0", "machine2"} {
			for i, r := range w.replay(without) {
				if ran := r.machine != nil && r.isDone() && r.machine.Name != without; !(r.seconds() >= 0) || ran == r.failed || r.failed && jobs[i].Machine != without {
					t.Fatalf("seed %d without %q: job %d has the run %+v", seed, without, i, r)
				}
			}
		}
	}
}
