package habit

import (
	"cmp"
	"math"
	"slices"
	"time"
)

const (
	// A session begins with the first request for a model after sessionGap without one.
	sessionGap = 3 * time.Hour
	// reach is how far from a usual time a session may begin and still count for it.
	reach = time.Hour

	// A day counts dayWeight times as much as the day after it. A day of the other kind, workday or
	// weekend, counts otherKindWeight times as much.
	dayWeight, otherKindWeight = 0.8, 0.05
	// usualShare is the weighted share of days that makes a time usual. Each day without the
	// session lowers the share, so a habit that has ended is given up after a few wrong guesses.
	usualShare = 0.4

	// priorDeviation is the standard deviation that is assumed of a time that was seen once.
	priorDeviation, deviationMin = 10 * time.Minute, 2 * time.Minute
	// A load takes only free memory, so its window is wide: loadDeviations to each side.
	loadDeviations, loadMarginMax = 4, 45 * time.Minute

	// A wake costs energy. Its window is narrower, and it begins at most wakeLeadShare of the
	// session's usual length early.
	wakeDeviations, wakeLeadShare = 2, 0.08
	// It also needs evidence that the time is no coincidence. A session that began on time adds 1, one
	// that began offTime away adds nothing, and a day without it subtracts missedDay, or movedDay if
	// one began at another time. A session of longSession needs less, since a wrong guess costs little
	// beside it.
	offTime, missedDay                      = 35 * time.Minute, 0.7
	movedDay, movedWithin                   = 2.5, 10 * time.Hour
	wakeEvidence, longSession, longEvidence = 2.3, 4 * time.Hour, 0.9
)

// Forecast is what to expect of a model.
type Forecast struct {
	Model  string
	Recent Load // its latest requests, which tell their size
	// RequestsPerSecond and Concurrency are the usual means at this time of day.
	RequestsPerSecond, Concurrency float64
	Next                           UsualTime // zero: it has none within a day
}

// UsualTime is when a model's next session is expected to begin.
type UsualTime struct {
	At   time.Time
	Last Visit // the first one of the last such session
	// Load is when the model should be loaded, and Wake when that is worth waking its machine. Wake
	// lies within Load, and is empty if the habit is uncertain.
	Load, Wake Window
}

// Window is a period.
type Window struct{ From, Until time.Time }

// Contains reports whether t lies in the window.
func (w Window) Contains(t time.Time) bool { return !t.Before(w.From) && t.Before(w.Until) }

// session is a model's visits up to a pause of sessionGap.
type session struct {
	begin, end time.Time
	first      Visit
}

// Forecasts has an entry for each model, the most recently used first. Times of day are those of
// now's time zone, so a habit keeps its clock time across a change to daylight saving time.
func (h History) Forecasts(now time.Time) (all []Forecast) {
	byModel, lastUse := map[string]History{}, map[string]int64{}
	for _, v := range h {
		byModel[v.Model] = append(byModel[v.Model], v)
		lastUse[v.Model] = max(lastUse[v.Model], v.Last)
	}
	for model, visits := range byModel {
		f := Forecast{Model: model, Next: nextUsualTime(visits.sessions(), now)}
		f.RequestsPerSecond, f.Concurrency = visits.usualLoad(now)
		for _, v := range visits {
			if time.Unix(lastUse[model], 0).Sub(v.last()) < visitGap {
				f.Recent.add(v.Load)
			}
		}
		all = append(all, f)
	}
	slices.SortFunc(all, func(a, b Forecast) int {
		return cmp.Or(cmp.Compare(lastUse[b.Model], lastUse[a.Model]), cmp.Compare(a.Model, b.Model))
	})
	return all
}

func weekend(t time.Time) bool { return t.Weekday() == time.Saturday || t.Weekday() == time.Sunday }

// earlierDays yields the clock time of t on each day before it, back to since, with that day's weight.
func earlierDays(t, since time.Time) func(yield func(time.Time, float64) bool) {
	return func(yield func(time.Time, float64) bool) {
		for back := 1; back <= days; back++ {
			then, weight := t.AddDate(0, 0, -back), math.Pow(dayWeight, float64(back))
			if weekend(then) != weekend(t) {
				weight *= otherKindWeight
			}
			if then.Before(since) || !yield(then, weight) {
				return
			}
		}
	}
}

// usualLoad is the weighted mean of one model's load at this time of day.
func (h History) usualLoad(now time.Time) (perSecond, concurrency float64) {
	var total float64
	for then, weight := range earlierDays(now, h[0].first()) {
		total += weight
		for _, v := range h {
			if v.First <= then.Unix() && then.Unix() <= v.Last {
				seconds := max(v.last().Sub(v.first()), time.Minute).Seconds()
				perSecond += weight * float64(v.Requests) / seconds
				concurrency += weight * float64(v.Milliseconds) / 1000 / seconds
			}
		}
	}
	if total == 0 {
		return 0, 0
	}
	return perSecond / total, concurrency / total
}

// sessions joins the visits of one model.
func (h History) sessions() (all []session) {
	for _, v := range h {
		if len(all) == 0 || v.first().Sub(all[len(all)-1].end) >= sessionGap {
			all = append(all, session{begin: v.first(), first: v})
		}
		if s := &all[len(all)-1]; v.last().After(s.end) {
			s.end = v.last()
		}
	}
	return all
}

// nextUsualTime tries the clock time of each past session, and returns the earliest usual time whose
// session is still to come.
func nextUsualTime(sessions []session, now time.Time) (next UsualTime) {
	lastUse := sessions[len(sessions)-1].end
	for _, s := range sessions {
		for _, candidate := range sameClockTime(s.begin, now) {
			u := usualTimeNear(sessions, matchDays(sessions, candidate).mean)
			toCome := now.Before(u.Load.Until) && lastUse.Before(u.At.Add(-reach))
			if toCome && u.At.Sub(now) < 24*time.Hour && (next.At.IsZero() || u.At.Before(next.At)) {
				next = u
			}
		}
	}
	return next
}

// sameClockTime returns the last time before now that has t's clock time, and the next one.
func sameClockTime(t, now time.Time) []time.Time {
	year, month, day := now.Date()
	hour, minute, second := t.In(now.Location()).Clock()
	today := time.Date(year, month, day, hour, minute, second, 0, now.Location())
	if today.After(now) {
		return []time.Time{today.AddDate(0, 0, -1), today}
	}
	return []time.Time{today, today.AddDate(0, 0, 1)}
}

// match sums up the sessions that began near one clock time on earlier days.
type match struct {
	share     float64 // of the days, by weight
	evidence  evidence
	mean      time.Time
	deviation time.Duration // that is expected of the next beginning
	length    time.Duration
	last      Visit
}

// evidence is the support for a time being a habit rather than a coincidence.
type evidence struct {
	allDays        float64
	sameKind, peak float64 // of the days of this kind, and its maximum on the way back from today
}

func (e *evidence) add(support float64, sameKind bool) {
	e.allDays += support
	if sameKind {
		e.sameKind += support
		e.peak = max(e.peak, e.sameKind)
	}
}

// strength lets the days of one kind count alone, for a habit of workdays or weekends, and also the
// latest of them, for a habit that has moved. Chance has more ways to produce those, so each pays a penalty.
func (e evidence) strength() float64 {
	const kindPenalty, latestPenalty = 0.5, 2
	return max(e.allDays, e.sameKind-kindPenalty, e.peak-latestPenalty)
}

func matchDays(sessions []session, t time.Time) (m match) {
	var total, found, count, sum, squares float64
	for then, weight := range earlierDays(t, sessions[0].begin.Add(-movedWithin)) {
		total += weight
		sameKind := weekend(then) == weekend(t)
		i, _ := slices.BinarySearchFunc(sessions, then.Add(-reach), func(s session, t time.Time) int { return s.begin.Compare(t) })
		if i == len(sessions) || sessions[i].begin.After(then.Add(reach)) {
			m.evidence.add(-missPenalty(sessions, i, then), sameKind)
			continue
		}
		if count == 0 {
			m.last = sessions[i].first
		}
		offset := sessions[i].begin.Sub(then).Seconds()
		m.evidence.add(max(1-math.Pow(offset/offTime.Seconds(), 2), -missedDay), sameKind)
		m.length += sessions[i].end.Sub(sessions[i].begin)
		found, count, sum, squares = found+weight, count+1, sum+offset, squares+offset*offset
	}
	if count == 0 {
		return match{mean: t}
	}
	variance := (squares - sum*sum/count + math.Pow(priorDeviation.Seconds(), 2)) / count
	m.deviation = max(seconds(math.Sqrt(variance*(1+1/count))), deviationMin) // the mean is uncertain too
	m.share, m.mean, m.length = found/total, t.Add(seconds(sum/count)), m.length/time.Duration(count)
	return m
}

// missPenalty weighs a day without a session near then; sessions[next] is the first after it. A
// skipped day says less against a habit than a session at another time.
func missPenalty(sessions []session, next int, then time.Time) float64 {
	for _, s := range sessions[max(0, next-1):min(next+1, len(sessions))] {
		if s.begin.Sub(then).Abs() < movedWithin {
			return movedDay
		}
	}
	return missedDay
}

func seconds(s float64) time.Duration { return time.Duration(math.Round(s)) * time.Second }

// usualTimeNear is zero unless sessions usually begin near t.
func usualTimeNear(sessions []session, t time.Time) UsualTime {
	m := matchDays(sessions, t)
	if m.share < usualShare {
		return UsualTime{}
	}
	margin := min(loadDeviations*m.deviation, loadMarginMax)
	u := UsualTime{At: m.mean, Last: m.last, Load: Window{m.mean.Add(-margin), m.mean.Add(margin)}}
	needed := wakeEvidence
	if m.length >= longSession {
		needed = longEvidence
	}
	if m.evidence.strength() >= needed {
		margin = min(wakeDeviations*m.deviation, margin)
		lead := min(margin, max(seconds(wakeLeadShare*m.length.Seconds()), wakeDeviations*deviationMin))
		u.Wake = Window{m.mean.Add(-lead), m.mean.Add(margin)}
	}
	return u
}
