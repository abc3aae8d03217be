package head

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"tandem/node/engine"
	"tandem/node/internal/pipeline/wire"
	"tandem/xfer"
)

const (
	// stallTimeout is how long a stage may be silent while it has work. The engine aims at
	// steps of 1 to 20 s, and the peer link notices a dead node much sooner.
	stallTimeout = 2 * time.Minute
	// queueFrames may wait for the first stage before the engine blocks.
	queueFrames = 4096
)

// ring sends frames to the first stage and matches those that return from the last. Any
// failure of a stream ends it, together with all stages.
type ring struct {
	ctx    context.Context // its cause is a *engine.CrashError
	cancel context.CancelCauseFunc
	tasks  sync.WaitGroup
	queue  chan *wire.Frame

	failing sync.Mutex // held while a failure is announced
	onCrash func(*engine.CrashError)
	crash   *engine.CrashError

	mu      sync.Mutex
	lastID  uint64
	pending map[uint64]func(*wire.Frame, error)
}

func newRing() *ring {
	r := &ring{queue: make(chan *wire.Frame, queueFrames), pending: map[uint64]func(*wire.Frame, error){}}
	r.ctx, r.cancel = context.WithCancelCause(context.Background()) // ended by fail
	return r
}

// OnCrash implements engine.Supervised.
func (r *ring) OnCrash(fn func(*engine.CrashError)) {
	r.failing.Lock()
	defer r.failing.Unlock()
	if r.onCrash = fn; r.crash != nil && fn != nil {
		fn(r.crash)
	}
}

// fail ends the ring, and returns the first failure.
func (r *ring) fail(err error) error {
	r.failing.Lock()
	defer r.failing.Unlock()
	if r.crash != nil {
		return r.crash
	}
	r.crash = &engine.CrashError{Kind: engine.CrashStage, Detail: err.Error()}
	if r.onCrash != nil {
		r.onCrash(r.crash)
	}
	r.cancel(r.crash)
	r.mu.Lock()
	pending := r.pending
	r.pending = nil
	r.mu.Unlock()
	for _, done := range pending {
		done(nil, r.crash)
	}
	return r.crash
}

// watch fails the ring unless the timer is stopped in time.
func (r *ring) watch(limit time.Duration, who string) *time.Timer {
	return time.AfterFunc(limit, func() { _ = r.fail(fmt.Errorf("%s did not respond for %v", who, limit)) })
}

// post sends a frame whose outcome is not needed.
func (r *ring) post(f *wire.Frame) {
	select {
	case r.queue <- f:
	case <-r.ctx.Done():
	}
}

// start sends a frame and calls done once, when it has returned or the ring has failed.
func (r *ring) start(f *wire.Frame, done func(*wire.Frame, error)) {
	r.mu.Lock()
	if r.pending == nil {
		r.mu.Unlock()
		done(nil, context.Cause(r.ctx))
		return
	}
	r.lastID++
	f.ID = r.lastID
	timer := r.watch(stallTimeout*time.Duration(len(r.pending)+1), "a stage")
	r.pending[f.ID] = func(f *wire.Frame, err error) {
		timer.Stop()
		done(f, err)
	}
	r.mu.Unlock()
	r.post(f)
}

// roundTrip returns when all stages have applied a frame.
func (r *ring) roundTrip(f *wire.Frame) error {
	_, err := r.exchange(f)
	return err
}

// exchange is roundTrip with the frame as the last stage returned it.
func (r *ring) exchange(f *wire.Frame) (result *wire.Frame, err error) {
	done := make(chan struct{})
	r.start(f, func(f *wire.Frame, failure error) {
		result, err = f, failure
		close(done)
	})
	<-done
	return result, err
}

func (r *ring) send(first *xfer.Stream) error {
	for {
		select {
		case f := <-r.queue:
			if err := wire.Write(first, f); err != nil {
				return err
			}
		case <-r.ctx.Done():
			return context.Cause(r.ctx)
		}
	}
}

func (r *ring) receive(last *xfer.Stream, limits wire.Limits) error {
	for {
		f, err := wire.Read(last, limits)
		if err != nil {
			return err
		}
		r.mu.Lock()
		done := r.pending[f.ID]
		delete(r.pending, f.ID)
		r.mu.Unlock()
		if done == nil {
			return errors.New("it returned a frame that was not sent")
		}
		done(f, f.Fault.Err())
	}
}
