package simulation

import (
	"math/rand/v2"
	"slices"
	"time"
)

// The household of the habit tests has a hub that is always on, and a desktop that sleeps.
const (
	routineDays               = 14
	deskSleepAfter, keepAlive = 20 * time.Minute, 30 * time.Minute
	coder, chat               = "coder", "chat"
)

// routine is how a household uses its models. On workdays a coding agent runs from 9:00 to 17:30,
// with an hour for lunch. Every evening at 20:00 somebody chats for 45 minutes.
type routine struct {
	jitter     time.Duration // the standard deviation of the morning; the evening has 1.5 times that
	skipped    float64       // the share of sessions that do not take place
	unplanned  float64       // for each day and model, the chance of a further session at any time
	random     bool          // sessions begin at any time of any day
	chatOnDesk bool          // otherwise the hub has that model
}

var (
	habitual  = routine{jitter: 10 * time.Minute, skipped: 0.1}
	haphazard = routine{random: true, skipped: 0.25}
)

// use is one request. It is first if its model has had none on that day.
type use struct {
	at    time.Time
	model string
	first bool
}

func (r routine) onDesk(model string) bool { return model == coder || r.chatOnDesk }

// uses are the requests of routineDays from a midnight on, in order.
func (r routine) uses(seed uint64, midnight time.Time) (all []use) {
	rng := rand.New(rand.NewPCG(seed, 53))
	between := func(least, most time.Duration) time.Duration {
		return least + time.Duration(rng.Int64N(int64(most-least)))
	}
	around := func(mean, deviation time.Duration) time.Duration {
		return mean + time.Duration(rng.NormFloat64()*float64(deviation))
	}
	for i := range routineDays {
		day := midnight.AddDate(0, 0, i)
		session := func(model string, from, until time.Duration) {
			for at := from; at < until; at += between(2*time.Minute, 12*time.Minute) {
				all = append(all, use{at: day.Add(at), model: model})
			}
		}
		morning, evening := around(9*time.Hour, r.jitter), around(20*time.Hour, r.jitter*3/2)
		works := day.Weekday() != time.Saturday && day.Weekday() != time.Sunday
		if r.random {
			morning, evening, works = between(5*time.Hour, 15*time.Hour), between(7*time.Hour, 23*time.Hour), true
		}
		if rng.Float64() >= r.skipped && works {
			lunch := morning + around(195*time.Minute, 15*time.Minute)
			session(coder, morning, lunch)
			session(coder, lunch+around(time.Hour, 10*time.Minute), morning+around(510*time.Minute, 30*time.Minute))
		}
		if rng.Float64() >= r.skipped {
			session(chat, evening, evening+around(45*time.Minute, 10*time.Minute))
		}
		for _, model := range []string{coder, chat} {
			if at := between(7*time.Hour, 23*time.Hour); rng.Float64() < r.unplanned {
				session(model, at, at+between(10*time.Minute, time.Hour))
			}
		}
	}
	slices.SortFunc(all, func(a, b use) int { return a.at.Compare(b.at) })
	lastDay := map[string]int{}
	for i, u := range all {
		all[i].first = lastDay[u.model] != u.at.YearDay()
		lastDay[u.model] = u.at.YearDay()
	}
	return all
}

// readiness is what a household got, and what it paid.
type readiness struct {
	firsts, ready int // first requests, and those that found their model loaded
	awake         time.Duration
}

func (r readiness) plus(o readiness) readiness {
	return readiness{r.firsts + o.firsts, r.ready + o.ready, r.awake + o.awake}
}

func (r readiness) readyPercent() float64 { return 100 * float64(r.ready) / float64(r.firsts) }

func (r readiness) extraPercent(off readiness) float64 {
	return 100 * (r.awake.Seconds()/off.awake.Seconds() - 1)
}
