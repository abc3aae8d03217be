package dispatch

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync"

	"tandem/node/engine"
	"tandem/node/internal/rpc"
)

// blameMax ends a request whose engines keep failing before it gets another token.
const blameMax = 48

// blame is how likely a request is to have caused a crash.
func blame(c *engine.CrashError) int {
	switch {
	case c.Kind == engine.CrashStage: // each attempt reloads all stages and repeats the prefill
		return blameMax / 6
	case !c.InFlight:
		return 1
	case c.Kind == engine.CrashKilled:
		return blameMax / 16
	}
	return blameMax / 4
}

const codeCrashed = "engine_crashed"

// errCrashed shows the cause to the client.
func errCrashed(format string, args ...any) error {
	return rpc.WithStatus(http.StatusInternalServerError, codeCrashed, fmt.Errorf(format, args...))
}

// suspicion tracks the crashes since a request's last token.
type suspicion struct {
	crashes, blame int
	release        func() // of the quarantine
}

// record counts a crash, and fails once the request is the likely cause. Requests of a batch
// that crashed continue one at a time, so that the culprit does not take the others with it.
func (s *suspicion) record(ctx context.Context, dp *Dispatcher, crash *engine.CrashError) error {
	s.crashes++
	if s.blame += blame(crash); s.blame >= blameMax {
		return errCrashed("giving up after %d engine failures without progress; the last: %s", s.crashes, crash.Detail)
	}
	if s.release != nil || !crash.InFlight || crash.Kind == engine.CrashKilled {
		return nil
	}
	var err error
	s.release, err = dp.runner.Supervisor.Quarantine(ctx)
	return err
}

// clear is called after progress, and at the end of the request.
func (s *suspicion) clear() {
	if s.release != nil {
		s.release()
	}
	*s = suspicion{}
}

// forwardedCrashesMax bounds the positions that forwardedCrashes remembers.
const forwardedCrashesMax = 1024

// forwardedCrashes is suspicion on behalf of older entry nodes. They ignore Response.Crash, and
// return to a node only after Response.Moved, but then without a limit.
type forwardedCrashes struct {
	mu    sync.Mutex
	blame map[crashSite]int
}

// crashSite is a position in one choice of a request.
type crashSite struct {
	label    string
	seed     uint64
	position int
}

// mayRetry counts a crash after so many new tokens, and is false once the request is the likely cause.
func (f *forwardedCrashes) mayRetry(r engine.Request, generated int, crash *engine.CrashError) bool {
	site := crashSite{r.Label, r.Sampling.Seed, len(r.Tokens) + len(r.Generated) + generated}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.blame == nil || len(f.blame) >= forwardedCrashesMax {
		f.blame = map[crashSite]int{}
	}
	f.blame[site] += blame(crash)
	return f.blame[site] < blameMax
}

// restart continues a response whose backend is lost: on another node, or on the same one
// once it has loaded the model again.
func (r *relay) restart(ctx context.Context, crash *engine.CrashError) error {
	r.current.Wait() // the reload waits for this lease
	if err := r.suspicion.record(ctx, r.dispatcher, crash); err != nil {
		return err
	}
	return r.move(ctx, &rpc.LostError{Node: r.place.node, Err: crash})
}

// despiteCrashes repeats a computation whose backend is lost.
func despiteCrashes[A any](ctx context.Context, dp *Dispatcher, compute func() (A, error)) (A, error) {
	var s suspicion
	defer s.clear()
	for {
		result, err := compute()
		crash, lost := errors.AsType[*engine.CrashError](err)
		if !lost {
			return result, err
		}
		if err := s.record(ctx, dp, crash); err != nil {
			return result, err
		}
	}
}
