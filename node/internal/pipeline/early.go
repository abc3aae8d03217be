package pipeline

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"tandem/cluster/member"
	"tandem/node/internal/library"
	"tandem/node/internal/pipeline/wire"
	"tandem/node/internal/rpc"
	"tandem/node/internal/runner"
	"tandem/node/internal/stageplan"
	"tandem/node/models"
	"tandem/node/models/gguf"
	"tandem/xfer"
)

const (
	// arrivalWait is how long a head holds a request for bytes that have not arrived.
	arrivalWait = 10 * time.Second
	// earlyStall ends the wait for a stage that makes no progress after the download. It covers
	// reading a whole slice from a hard disk, during which a stage reports nothing.
	earlyStall = 15 * time.Minute
)

// Distribute is the library.Distributor of this node. It records its plan as the previous one, so that the
// first request keeps the cuts.
func (p *Manager) Distribute(ctx context.Context, a *models.Arrival, verified <-chan struct{}, progress func(models.Progress)) {
	plan, err := p.planEarly(ctx, a)
	if err != nil {
		p.env.Log.Debug("the download does not go to stages", "model", a.Model.Name, "reason", err)
		return
	}
	p.history.recordPlan(plan)
	p.arrivals.Store(a.Model.Digest, a)
	defer p.arrivals.CompareAndDelete(a.Model.Digest, a)
	var others []string
	for _, s := range plan.Stages {
		if s.Node != p.self() {
			others = append(others, s.Name)
		}
	}
	var mu sync.Mutex
	each := make([]wire.Progress, len(plan.Stages))
	var stages sync.WaitGroup
	for i, s := range plan.Stages {
		stages.Go(func() {
			err := p.sendEarly(ctx, s.Node, wire.Early{Model: a.Model, Plan: plan, Stage: i}, verified, func(at wire.Progress) {
				mu.Lock()
				defer mu.Unlock()
				each[i] = at
				all := models.Progress{Status: library.CopyingLayers + strings.Join(others, ", ")}
				for _, at := range each {
					all.Completed += at.Completed
					all.Total += at.Total
				}
				progress(all)
			})
			if err != nil && ctx.Err() == nil {
				p.env.Log.Warn("a stage did not get its layers during the download; it fetches them for the first request", "model", a.Model.Name, "node", s.Name, "error", err)
			}
		})
	}
	stages.Wait()
}

var errFitsAlone = errors.New("it needs no second node")

// planEarly plans as the first request will, from the headers alone.
func (p *Manager) planEarly(ctx context.Context, a *models.Arrival) (wire.Plan, error) {
	c, nodes := p.capacity(), candidates(p.peers())
	room := c.host
	if c.gpu > 0 {
		room = c.gpu
	}
	// A much smaller file is not worth a second request to its server.
	if !p.enabled() || len(nodes) < 2 || p.env.Config.Stages == 0 && a.Model.Size < room/2 {
		return wire.Plan{}, errFitsAlone
	}
	header, err := a.ReadHeaders(ctx)
	if err != nil {
		return wire.Plan{}, err
	}
	f := newForms(func() (_, _ *gguf.File, _ error) { return header, nil, nil })
	z, err := f.usual()
	if err != nil {
		return wire.Plan{}, err
	}
	m := models.Model{Name: a.Model.Name, Digest: a.Model.Digest, Size: a.Model.Size, Info: header.Summary}
	return orSparse(z, f, map[member.ID]error{}, func(z *stageplan.Sizes, failed map[member.ID]error, copies bool) (wire.Plan, error) {
		found := p.survey(ctx, m, z, nodes, failed)
		for i := range found.nodes { // this node will have the file
			if n := &found.nodes[i]; n.ID == p.self() {
				n.HasFile = true
				if n.Disk = max(1, n.Disk-a.Missing()); z.Sparse {
					n.Disk = 0
				}
			}
		}
		s := NewSearch(&p.env.Config, z, found.nodes)
		s.Head = p.self()
		s.Encoder = runner.EncoderBytes(a.ProjectorBytes)
		s.Input.Link = found.links(time.Since(p.env.Started))
		s.Input.Previous = found.previous.Stages // of an interrupted pull
		s.Input.Residency = found.residency
		s.Alone = new(p.runner.Layouts.ArrivingRequest(m, header, a.ProjectorBytes))
		l, err := s.Decide(0)
		if l.Whole || l.Gain != 0 && !stageplan.MayGain(s.Head, found.nodes) {
			return wire.Plan{}, errFitsAlone
		}
		if copies && (needsNoCopy(s, 0) || p.prefersSparse(l, found)) {
			return wire.Plan{}, errSecondCopy
		}
		if err == nil && (len(l.Stages) < 2 || l.Mode.IsGroup() && l.Gain > 0) { // a model that fits earns a group by its use
			err = errFitsAlone
		}
		return wire.Plan{Digest: m.Digest, Generation: found.previous.Generation + 1, Stages: l.Stages, Mode: l.Mode, Sparse: z.Sparse, Early: true}, err
	})
}

// sendEarly has one node fetch its layers, and complete them once the model is verified.
func (p *Manager) sendEarly(ctx context.Context, node member.ID, e wire.Early, verified <-chan struct{}, progress func(wire.Progress)) error {
	ctx, cancel := context.WithCancelCause(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel(nil)
	active := make(chan struct{}, 1)
	watching.Go(func() {
		select {
		case <-verified: // until then, the download sets the pace
		case <-ctx.Done():
		}
		for ctx.Err() == nil {
			select {
			case <-active:
			case <-time.After(earlyStall):
				cancel(fmt.Errorf("it made no progress for %v", earlyStall))
			case <-ctx.Done():
			}
		}
	})
	stream, err := p.mesh.Link.OpenBound(ctx, node, wire.ServiceEarly)
	if err != nil {
		return err
	}
	defer stream.Close()
	call := func(message any) error {
		err := rpc.WriteJSON(stream, message)
		for err == nil {
			var r wire.Reply
			if err = rpc.ReadJSON(stream, wire.ReplyMax, &r); r.Progress == nil {
				break
			}
			progress(*r.Progress)
			select {
			case active <- struct{}{}:
			default:
			}
		}
		return err
	}
	if err := call(e); err != nil {
		return err
	}
	select {
	case <-verified:
		return call(wire.Call{})
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// serveArriving handles wire.ServiceArriving.
func (p *Manager) serveArriving(ctx context.Context, s *xfer.Stream) error {
	var want wire.Arriving
	if err := rpc.ReadJSON(s, wire.ReplyMax, &want); err != nil {
		return err
	}
	if err := want.Check(); err != nil {
		return err
	}
	found, ok := p.arrivals.Load(want.Model)
	if !ok {
		return errors.New("this node is not downloading that model")
	}
	a := found.(*models.Arrival)
	if want.Head {
		head := a.Head(want.Shard)
		head = head[min(want.From, int64(len(head))):]
		return xfer.WriteMessage(s, head[:min(want.Bytes, len(head))])
	}
	data := make([]byte, want.Bytes)
	err := models.ErrNotArrived
	poll(ctx, arrivalWait, func() bool {
		err = a.ReadAt(want.Shard, data, want.From)
		return !errors.Is(err, models.ErrNotArrived)
	})
	if errors.Is(err, models.ErrNotArrived) {
		return xfer.WriteMessage(s, nil)
	}
	if err != nil {
		return err
	}
	return xfer.WriteMessage(s, data)
}
