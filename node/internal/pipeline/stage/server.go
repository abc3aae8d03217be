// Package stage runs a range of a model's layers for the head of a pipeline. A stage owns its
// weights, its KV and the prefix cache of its layers, and frees them when the head unloads it.
// If the control stream ends otherwise, the layers wait briefly for the next plan.
package stage

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"tandem/cluster/member"
	"tandem/node/engine"
	"tandem/node/internal/kvcache"
	"tandem/node/internal/mesh"
	"tandem/node/internal/pipeline/wire"
	"tandem/node/internal/proc"
	"tandem/node/internal/rpc"
	"tandem/xfer"
)

// Layers is a loaded range of layers.
type Layers struct {
	wire.Loaded
	Backend engine.Backend // a StageBackend, unless it has all layers
	Role    engine.StageOptions
	Experts engine.Experts // in place of Backend on an expert helper
	Sums    wire.Sums      // the encoding between the ranks of a group
	// CheckWeights fails once the file that Backend has mapped was written to. It may be nil.
	CheckWeights func() error
	// OpenCache returns the prefix cache of these layers behind the given engines.
	OpenCache func(upstream []string) *kvcache.Model
	// Planned receives the plan of each session that uses these layers.
	Planned func(wire.Plan)
	// Measured receives the best rates of the stage at its end, in tokens per second; 0: unknown.
	Measured func(decode, prefill float64)
	// Requested and Stepped report each request and each frame.
	Requested, Stepped func()
	// BorrowIdle is engine.Reservation.BorrowIdle.
	BorrowIdle func(recall func()) (release func())
	// Close frees the backend and its memory reservation.
	Close func()
}

func (l *Layers) checkWeights() error {
	if l.CheckWeights == nil {
		return nil
	}
	return l.CheckWeights()
}

// Hooks report on a load.
type Hooks struct {
	Reserved func() // must be called once, before the layers are fetched
	Progress func(wire.Progress)
	Yield    func(why string) // does not block, and may be called until Layers.Close
}

// Loader fetches and loads the layers of a stage.
type Loader func(context.Context, wire.Open, Hooks) (*Layers, error)

// firstMessageTimeout bounds the wait for the message that says what a stream is for.
const firstMessageTimeout = 30 * time.Second

// Server holds the stages of this node.
type Server struct {
	env      *proc.Env
	mesh     *mesh.Mesh
	load     Loader
	sessions sync.Map // of *session, by wire.Open.Session

	mu     sync.Mutex
	loaded []*loaded
}

// NewServer returns a Server without stages.
func NewServer(env *proc.Env, mesh *mesh.Mesh, load Loader) *Server {
	return &Server{env: env, mesh: mesh, load: load}
}

func readFirst(s *xfer.Stream, v any) error {
	defer time.AfterFunc(firstMessageTimeout, func() { s.Cancel("no message arrived") }).Stop()
	return rpc.ReadJSON(s, wire.ReplyMax, v)
}

// ServeControl handles wire.ServiceControl.
func (sv *Server) ServeControl(ctx context.Context, stream *xfer.Stream) error {
	s := &session{server: sv, control: stream, input: make(chan *xfer.Stream), output: make(chan *xfer.Stream),
		sums: map[member.ID]chan *xfer.Stream{}}
	if err := readFirst(stream, &s.open); err != nil {
		return err
	}
	if err := s.open.Check(); err != nil {
		return err
	}
	if sv.env.Stopping.Err() != nil {
		return proc.ErrStopping
	}
	for i, st := range s.open.Plan.Stages[:s.open.Rank] {
		if exchanges(s.open.Plan, i, s.open.Rank) {
			s.sums[st.Node] = make(chan *xfer.Stream)
		}
	}
	s.ctx, s.end = context.WithCancelCause(ctx)
	defer s.end(nil)
	defer context.AfterFunc(sv.env.Requests, func() {
		// The drain time is over. After a complete drain, the last exports may still arrive.
		if !errors.Is(context.Cause(sv.env.Requests), context.Canceled) {
			s.end(proc.ErrStopping)
		}
	})()
	if _, taken := sv.sessions.LoadOrStore(s.open.Session, s); taken {
		return errors.New("this node already runs a stage of that pipeline")
	}
	defer sv.sessions.Delete(s.open.Session)
	return s.run()
}

// ServeFrames handles wire.ServiceFrames. A stage takes frames only from its predecessor,
// and sums only from the ranks of its group.
func (sv *Server) ServeFrames(ctx context.Context, stream *xfer.Stream) error {
	var a wire.Attach
	if err := readFirst(stream, &a); err != nil {
		return err
	}
	found, ok := sv.sessions.Load(a.Session)
	if !ok {
		return errors.New("this node runs no stage of that pipeline")
	}
	s := found.(*session)
	peer, port := s.open.Previous, s.input
	if a.Output {
		peer, port = s.control.Peer(), s.output
	}
	if rank := s.sums[stream.Peer()]; a.Sums && rank != nil {
		peer, port = stream.Peer(), rank
	} else if a.Sums {
		return fmt.Errorf("node %s is no earlier rank of this group", stream.Peer().Short())
	}
	if stream.Peer() != peer {
		return fmt.Errorf("this stage is connected to node %s, not %s", peer.Short(), stream.Peer().Short())
	}
	select {
	case port <- stream:
		<-s.ctx.Done()
	case <-s.ctx.Done():
	case <-ctx.Done():
	}
	return context.Cause(s.ctx)
}
