package stage

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"tandem/node/engine"
	"tandem/node/internal/pipeline/wire"
)

const (
	// lingerTime covers the detection of a lost node, and the next plan.
	lingerTime = 30 * time.Second
	// handoverTime bounds the wait for the end of a session whose layers the next one could use.
	handoverTime = 2 * time.Second
)

// loaded is Layers that may outlive their session.
type loaded struct {
	*Layers
	digest, shape string
	wanted        context.Context // ends when this node needs the memory
	yield         context.CancelCauseFunc
	unfit         atomic.Bool // for another session: it has failed, or the head has unloaded it

	// These are guarded by Server.mu.
	idle  chan struct{} // closed when the current session has ended
	taken chan struct{} // set while it lingers; whoever closes it owns the layers
}

// shapeOf is equal for sessions that load the same layers of a model in the same way.
func shapeOf(o wire.Open) string {
	var shares []int
	for _, s := range o.Plan.Stages {
		if o.Plan.Mode.IsGroup() {
			shares = append(shares, s.Share)
		}
	}
	o.Session, o.Model.Name, o.Previous, o.Next, o.Plan = "", "", "", "", wire.Plan{Mode: o.Plan.Mode}
	shape, _ := json.Marshal([]any{o, shares}) // it has arrived as JSON
	return string(shape)
}

// acquire takes over the layers of an earlier session if they are equal, and otherwise loads them.
func (s *session) acquire() (*loaded, error) {
	sv, shape := s.server, shapeOf(s.open)
	if l := sv.takeOver(s.ctx, s.open.Model.Digest, shape); l != nil {
		s.reply(wire.Reply{})
		if l.Backend != nil {
			for seq := range engine.SeqID(l.Info.Sequences) { // their blocks are in the prefix cache
				l.Backend.Remove(seq, 0)
			}
		}
		sv.env.Log.Info("stage taken over", "model", s.open.Model.Name, "from", s.open.From, "to", s.open.To)
		return l, nil
	}
	l := &loaded{digest: s.open.Model.Digest, shape: shape, idle: make(chan struct{})}
	l.wanted, l.yield = context.WithCancelCause(context.Background())
	stop := context.AfterFunc(sv.env.Stopping, func() { l.yield(errors.New("it is stopping")) })
	context.AfterFunc(l.wanted, func() { stop() })
	var err error
	if l.Layers, err = sv.load(s.ctx, s.open, Hooks{
		Reserved: func() { s.reply(wire.Reply{}) },
		Progress: func(p wire.Progress) { s.reply(wire.Reply{Progress: &p}) },
		Yield:    func(why string) { l.yield(errors.New(why)) },
	}); err != nil {
		l.yield(nil)
		return nil, err
	}
	l.Lingers = true
	sv.mu.Lock()
	defer sv.mu.Unlock()
	sv.loaded = append(sv.loaded, l)
	return l, nil
}

// takeOver returns lingering layers of a shape, or nil. It frees those of the model's other shapes.
func (sv *Server) takeOver(ctx context.Context, digest, shape string) (found *loaded) {
	ctx, cancel := context.WithTimeout(ctx, handoverTime)
	defer cancel()
	sv.mu.Lock()
	same := slices.DeleteFunc(slices.Clone(sv.loaded), func(l *loaded) bool { return l.digest != digest })
	sv.mu.Unlock()
	for _, l := range same {
		sv.mu.Lock()
		idle := l.idle
		sv.mu.Unlock()
		fits := found == nil && l.shape == shape
		if fits { // the new Open may overtake the end of the old stream
			_, _ = take(ctx, idle)
		}
		switch {
		case !sv.claim(l, nil):
		case fits && !l.unfit.Load() && l.wanted.Err() == nil && l.checkWeights() == nil:
			found = l
		default:
			sv.free(l)
		}
	}
	return found
}

// claim makes the caller the owner of layers that linger. If turn is set, only that lingering counts.
func (sv *Server) claim(l *loaded, turn chan struct{}) bool {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	if l.taken == nil || turn != nil && l.taken != turn {
		return false
	}
	close(l.taken)
	l.taken, l.idle = nil, make(chan struct{})
	return true
}

// release ends a session's use of its layers.
func (sv *Server) release(l *loaded, linger bool) {
	if !linger || l.unfit.Load() || l.wanted.Err() != nil {
		sv.free(l)
		return
	}
	taken := make(chan struct{})
	sv.mu.Lock()
	l.taken = taken
	close(l.idle)
	sv.mu.Unlock()
	sv.env.Go(func() {
		select {
		case <-taken:
		case <-l.wanted.Done():
		case <-time.After(lingerTime):
		}
		if sv.claim(l, taken) {
			sv.free(l)
		}
	})
}

func (sv *Server) free(l *loaded) {
	l.Close()
	l.yield(nil)
	sv.mu.Lock()
	defer sv.mu.Unlock()
	sv.loaded = slices.DeleteFunc(sv.loaded, func(other *loaded) bool { return other == l })
	close(l.idle)
}
