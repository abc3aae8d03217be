package story

import (
	"context"
	"slices"
	"sync"
	"time"
)

// entriesMax bounds the delays of one request, and its attempts.
const entriesMax = 32

// Journal collects the facts of a running request. It is safe for concurrent use, and nil discards them.
type Journal struct {
	mu       sync.Mutex
	delays   []Delay
	attempts []Attempt
}

type journalKey struct{}

// WithJournal returns a context for a request that is recorded in j.
func WithJournal(ctx context.Context, j *Journal) context.Context {
	return context.WithValue(ctx, journalKey{}, j)
}

// JournalOf returns the journal of a request, or nil.
func JournalOf(ctx context.Context) *Journal {
	j, _ := ctx.Value(journalKey{}).(*Journal)
	return j
}

// AddDelay records a delay, which ends now unless it says otherwise. It extends one that it continues.
func (j *Journal) AddDelay(d Delay) {
	if j == nil {
		return
	}
	if d.Ended.IsZero() {
		d.Ended = time.Now()
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	i := slices.IndexFunc(j.delays, func(old Delay) bool {
		return old.Machine == d.Machine && old.Text == d.Text && d.Began.Sub(old.Ended).Seconds() < noticeable
	})
	if i >= 0 {
		j.delays[i].Ended = d.Ended
		j.delays[i].Failed = d.Failed
	} else if len(j.delays) < entriesMax {
		j.delays = append(j.delays, d)
	}
}

// AddAttempt records an attempt that ends now. Of too many, it keeps the first ones and the last.
func (j *Journal) AddAttempt(a Attempt) {
	if j == nil {
		return
	}
	a.Ended = time.Now()
	j.mu.Lock()
	defer j.mu.Unlock()
	j.attempts = append(j.attempts[:min(len(j.attempts), entriesMax-1)], a)
}

// NameGone adds to the last attempt which of its machines have been found missing since.
func (j *Journal) NameGone(machines []string) {
	if j == nil {
		return
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	if n := len(j.attempts); n > 0 {
		j.attempts[n-1].Gone = machines
	}
}

// Abandon turns the attempts into delays, because the request starts over with another model.
func (j *Journal) Abandon() {
	if j == nil {
		return
	}
	j.mu.Lock()
	attempts := j.attempts
	j.attempts = nil
	j.mu.Unlock()
	for _, a := range attempts {
		j.AddDelay(Delay{Machine: a.Machine, Kind: Waiting, Text: AskedInVain, Failed: true, Began: a.Began, Ended: a.Ended})
	}
}

// Entries returns what has been recorded.
func (j *Journal) Entries() ([]Delay, []Attempt) {
	if j == nil {
		return nil, nil
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.Clone(j.delays), slices.Clone(j.attempts)
}
