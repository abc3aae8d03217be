// Package jobs runs the background work on models: fetching, loading and deleting them. Its users
// say what should be running; a job that was missed or interrupted is simply wanted again.
package jobs

import (
	"cmp"
	"context"
	"sync"
	"time"

	"tandem/node/internal/proc"
)

// Job is work that is repeated for as long as it is wanted.
type Job struct {
	Run func(context.Context) error
	// Cancel ends a run when the job is no longer wanted. Other jobs finish what they have begun.
	Cancel bool
}

// Failure is the last error of a job.
type Failure struct {
	Err   error
	Until time.Time // it is not tried before
}

// Pauses says how long a job waits before it is repeated.
type Pauses struct {
	Done     time.Duration // after a success
	Min, Max time.Duration // after a failure; it doubles
	// Of overrides the pause for an error that may end at any moment, unless it returns 0. It may be nil.
	Of func(error) time.Duration
}

// Runner runs each job on a goroutine of the node.
type Runner[K comparable] struct {
	env    *proc.Env
	pauses Pauses
	failed func(K, error) // called for an error that differs from the job's last one

	mu   sync.Mutex
	jobs map[K]*state
}

type state struct {
	Failure
	stop    context.CancelFunc // nil while it does not run
	cancel  bool
	backoff time.Duration
}

// New returns a Runner whose jobs end when the node stops.
func New[K comparable](env *proc.Env, pauses Pauses, failed func(K, error)) *Runner[K] {
	return &Runner[K]{env: env, pauses: pauses, failed: failed, jobs: map[K]*state{}}
}

// Want starts the jobs that are due, and cancels those that are no longer wanted. Call it
// periodically. A failure is remembered until Pauses.Max after its pause.
func (r *Runner[K]) Want(wanted map[K]Job) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for key, s := range r.jobs {
		_, isWanted := wanted[key]
		forgotten := s.Err == nil || time.Since(s.Until) > r.pauses.Max
		switch {
		case isWanted:
		case s.stop == nil && forgotten:
			delete(r.jobs, key)
		case s.stop != nil && s.cancel:
			s.stop()
		}
	}
	for key, job := range wanted {
		s := cmp.Or(r.jobs[key], &state{})
		if s.stop != nil || time.Now().Before(s.Until) {
			continue
		}
		ctx, stop := context.WithCancel(r.env.Stopping)
		r.jobs[key], s.stop, s.cancel = s, stop, job.Cancel
		r.env.Go(func() {
			defer stop()
			r.run(ctx, key, job, s)
		})
	}
}

func (r *Runner[K]) run(ctx context.Context, key K, job Job, s *state) {
	err := job.Run(ctx)
	if ctx.Err() != nil {
		err = nil
	}
	r.mu.Lock()
	isNew := err != nil && (s.Err == nil || s.Err.Error() != err.Error())
	s.stop, s.Failure = nil, Failure{err, time.Now().Add(r.pauseLocked(s, err))}
	r.mu.Unlock()
	if isNew {
		r.failed(key, err)
	}
}

func (r *Runner[K]) pauseLocked(s *state, err error) time.Duration {
	if err == nil {
		s.backoff = 0
		return r.pauses.Done
	}
	if r.pauses.Of != nil && r.pauses.Of(err) > 0 {
		return r.pauses.Of(err)
	}
	s.backoff = min(max(2*s.backoff, r.pauses.Min), r.pauses.Max)
	return s.backoff
}

// Failures returns the jobs whose last run has failed.
func (r *Runner[K]) Failures() map[K]Failure {
	r.mu.Lock()
	defer r.mu.Unlock()
	all := map[K]Failure{}
	for key, s := range r.jobs {
		if s.Err != nil {
			all[key] = s.Failure
		}
	}
	return all
}
