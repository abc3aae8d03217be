package simulation

import (
	"encoding/json"
	"math/rand/v2"
	"slices"
	"time"

	"tandem/node"
)

// Habit is a usual time of a model, which the first machine remembers from earlier weeks. A
// household with one has the setting preload at wake.
type Habit struct {
	Model   string `json:"model"`
	Node    string `json:"node"`    // that served it
	Seconds int64  `json:"seconds"` // from the beginning of the run
}

// For a habit as regular as that of household.Machine.Remember, a machine may be woken within
// habitWake of the usual time, and the model loaded within habitLoad.
const habitWake, habitLoad = 4*time.Minute + 30*time.Second, 9 * time.Minute

// Counts of what habits led to.
const (
	preloaded  = "preloaded"
	wokenAhead = "woken-ahead"
)

// addHabit gives most households without stories a habit, if possible of a model on a machine that sleeps. It has
// its own random numbers, so the rest of a seed's schedule does not depend on it.
func (g *generator) addHabit(seed uint64) {
	r := rand.New(rand.NewPCG(seed, 53))
	if r.IntN(4) == 0 {
		return
	}
	var all, onSleepers []Habit
	usual := habitWake + 3*time.Minute + time.Duration(r.Int64N(int64(g.now/2)+1))
	for _, m := range g.Models {
		for _, holder := range g.Machines {
			if !slices.Contains(m.On, holder.Name) {
				continue
			}
			h := Habit{m.Name, holder.Name, int64(usual / time.Second)}
			if all = append(all, h); holder.SleepMinutes > 0 && holder.holds(m) {
				onSleepers = append(onSleepers, h)
			}
		}
	}
	if len(onSleepers) > 0 {
		all = onSleepers
	}
	h := all[r.IntN(len(all))]
	g.Habits = append(g.Habits, h)
	// An earlier request would begin the day's session, and leave nothing to expect.
	other := g.Models[slices.IndexFunc(g.Models, func(m Model) bool { return m.Name != h.Model })]
	for i, e := range g.events {
		if isRequest := e.Do == Ask || e.Do == Abandon; isRequest && e.Model == h.Model && e.at < usual {
			g.events[i].Model = other.Name
		}
	}
}

func (w *world) usualTime(h Habit) time.Time {
	return w.began.Add(time.Duration(h.Seconds) * time.Second)
}

// expects reports whether a habit is a reason to wake a machine at a time.
func (w *world) expects(n *host, at time.Time) bool {
	return slices.ContainsFunc(w.habits, func(h Habit) bool {
		return h.Node == n.plan.Name && at.Sub(w.usualTime(h)).Abs() <= habitWake
	})
}

// outlastHabits waits until no load and no wake is due any more, and counts the preloads.
func (w *world) outlastHabits() {
	for _, h := range w.habits {
		<-time.After(time.Until(w.usualTime(h).Add(habitLoad)))
		var usage node.UsageReport
		if r := w.request(w.nodes[0], ownerKey, "/admin/usage", nil); r.ok() && json.Unmarshal(r.body, &usage) == nil {
			w.locked(func() { w.result.Counts[preloaded] = int(usage.Total.Preloads.Count) })
		}
	}
}
