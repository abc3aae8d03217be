package pipeline

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"tandem/cluster/member"
	"tandem/internal/capacity"
	"tandem/node/engine"
	"tandem/node/internal/fleet"
	"tandem/node/internal/layout"
	"tandem/node/internal/pipeline/wire"
	"tandem/node/internal/proc"
	"tandem/node/internal/reports"
	"tandem/node/internal/rpc"
	"tandem/node/internal/runner"
	"tandem/node/internal/stageplan"
	"tandem/node/models"
	"tandem/scheduler"
	"tandem/xfer"
)

const (
	// A node is left out of a plan if it misses a ping for pingTimeout, or needs more than
	// probeTimeout to query its GPUs.
	pingTimeout, probeTimeout = 2 * time.Second, 30 * time.Second
	extraPings                = 4
	// linkSettleTime covers the second measurement of each link after a start.
	linkSettleTime = time.Minute
	// The speed of fewer weight bytes is mostly overhead, and says nothing about a large model.
	measurableOnCPU, measurableOnGPU = 64 << 20, runner.MeasurableBytes
)

// serveProbe tells a head whether this node can run layers of a model, and with what.
func (sh *stageHost) serveProbe(ctx context.Context, s *xfer.Stream) error {
	var probe wire.Probe
	if err := rpc.ReadJSON(s, wire.ReplyMax, &probe); err != nil {
		return err
	}
	if sh.env.Stopping.Err() != nil {
		return proc.ErrStopping
	}
	model := sh.manager.stageModel(probe.Model, probe.Info)
	driver, err := sh.runner.Drivers.DriverFor(model)
	if err != nil {
		return err
	}
	if sh.manager.OwnSpeed() == (wire.Speed{}) {
		model.Size = probe.Model.Size
		sh.runner.MeasureForSplit(ctx, model)
	}
	c := sh.manager.capacity()
	r := wire.Resources{HostBytes: c.host, Engine: driver.ID(), DiskBytes: max(1, sh.store.RoomForSlice(probe.Model.Digest))}
	_, r.HasFile = sh.runner.ByDigest(probe.Model.Digest)
	if c.gpu > 0 {
		r.GPUBytes = min(c.gpu, sh.reclaimableGPU(model))
	}
	host, gpu := sh.runner.Layouts.Capacity()
	r.Memory = reports.OwnMemory(sh.runner.Pool.Residents(), host, min(gpu, r.GPUBytes))
	r.Previous, _ = sh.history.lookup(probe.Model.Digest)
	r.Speed = sh.manager.OwnSpeed()
	return rpc.WriteJSON(s, r)
}

// reclaimableGPU is the GPU memory that other programs leave to this node. Residents that are still
// loading or unloading count too, since the driver already, or still, reports their memory as taken.
func (sh *stageHost) reclaimableGPU(m models.Model) int64 {
	var bytes int64
	for _, r := range sh.runner.Pool.Residents() {
		bytes += r.Memory.Device
		if r.Embeddings && r.Memory.Device > 0 { // the pool does not charge its buffers on the GPU
			bytes += r.Memory.Compute
		}
	}
	devices := slices.Clone(sh.runner.Drivers.QueryDevicesFor(m))

	// Residents are charged more than they hold. Even an empty card lacks the context of the worker that queries it.
	empty := engine.GPUCapacity(devices)
	e, _ := sh.runner.Drivers.EngineFor(m) // the probe has checked it
	for i, d := range devices {
		if e.Stock() && d.Kind == "gpu" {
			empty -= min(layout.ContextBytes, d.TotalBytes-d.FreeBytes)
		}
		devices[i].TotalBytes, devices[i].ReservedBytes = d.FreeBytes, d.FreeReserved()
	}
	return max(0, min(empty, bytes+engine.GPUCapacity(devices)))
}

// speed converts the token rates of some layers, unless they are not representative.
func (p *Manager) speed(memory engine.Memory, g engine.Geometry, decode, prefill float64) (wire.Speed, bool) {
	bytes := g.BytesRead()
	valid := bytes >= measurableOnCPU
	if p.capacity().gpu > 0 {
		valid = bytes >= measurableOnGPU && memory.Device > 0 && memory.KV == 0 && memory.Weights < memory.Device/4
	} else if p.env.Config.GPULayers != 0 && slices.ContainsFunc(p.runner.Drivers.Devices(), func(d engine.Device) bool { return d.Kind == "igpu" }) {
		valid = bytes >= measurableOnGPU
	}
	return g.Speed(decode, prefill), valid && decode > 0 && prefill > 0
}

// benchmarkedSpeed is that of the largest model that this node has measured on its own.
func (p *Manager) benchmarkedSpeed() (best wire.Speed) {
	largest := int64(measurableOnCPU / 2) // so that reports do not ask about every small model
	for _, l := range p.peers()[p.self()].Load.Models {
		guessed := !l.Facts.Measured && !l.Loaded // from another model, by the size of its file
		if guessed || l.TokenMs <= 0 || len(l.Decode) == 0 || l.Decode[0].Ms <= 0 {
			continue
		}
		m, err := p.store.Resolve(l.Name)
		if err != nil || m.Size <= largest || p.splits(m) {
			continue
		}
		z, err := p.sizes(m)
		if err != nil {
			continue
		}
		if s, ok := p.speed(p.runner.Layouts.LocalOffer(m).Memory, z.Whole, 1000/l.Decode[0].Ms, 1000/l.TokenMs); ok {
			best, largest = s, m.Size
		}
	}
	return best
}

// answer is a node's resources, with the shortest round trip to it.
type answer struct {
	wire.Resources
	rtt time.Duration
}

func (p *Manager) probe(ctx context.Context, id member.ID, m models.Model, sparse bool) (r answer, err error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	if id != p.self() {
		ping, cancel := context.WithTimeout(ctx, pingTimeout)
		defer cancel()
		if r.rtt, err = p.mesh.Link.Probe(ping, id); err != nil {
			return r, err
		}
		for range extraPings {
			if rtt, err := p.mesh.Link.Probe(ping, id); err == nil {
				r.rtt = min(r.rtt, rtt)
			}
		}
	}
	err = rpc.Call(ctx, p.mesh.Link, id, wire.ServiceProbe, wire.Probe{Model: p.wireModel(m, sparse), Info: m.Info}, &r.Resources, wire.ReplyMax)
	return r, err
}

func (p *Manager) wireModel(m models.Model, sparse bool) wire.Model {
	w := wire.Model{Name: m.Name, Digest: m.Digest, Size: m.Size, Vision: p.runner.Drivers.Vision(m), Sparse: sparse}
	if head := m.Definition().MTP; head.Digest != "" {
		if z, err := p.sizes(m); err == nil && z.Whole.MTP.WeightBytes > 0 {
			w.MTP = wire.MTP{Digest: head.Digest, Size: head.Size, WeightBytes: z.Whole.MTP.WeightBytes, RowValues: z.Whole.MTP.RowValues}
		}
	}
	return w
}

// survey is what the nodes answered when they were probed for a model.
type survey struct {
	peers     map[member.ID]fleet.Peer // without those that did not
	nodes     []scheduler.StageNode
	residency scheduler.Residency // of nodes, then of the other peers
	rtts      []time.Duration     // from this node to each of nodes
	previous  wire.Plan
	refusals  []string
}

// survey probes the nodes that can run such stages, except those that have already failed.
func (p *Manager) survey(ctx context.Context, m models.Model, z *stageplan.Sizes, nodes []scheduler.StageNode, failed map[member.ID]error) survey {
	s := survey{peers: p.peers()}
	s.previous, _ = p.history.lookup(m.Digest)
	asked := able(z, nodes, s.peers)
	answers, errs := make([]answer, len(asked)), make([]error, len(asked))
	var probes sync.WaitGroup
	for i, n := range asked {
		if errs[i] = failed[n.ID]; errs[i] == nil {
			probes.Go(func() { answers[i], errs[i] = p.probe(ctx, n.ID, m, z.Sparse) })
		}
	}
	probes.Wait()
	memories := p.fleet.Memories()
	for i, n := range asked {
		if errs[i] != nil {
			if s.refusals = append(s.refusals, fmt.Sprintf("%s (%v)", n.Name, errs[i])); n.ID != p.self() {
				delete(s.peers, n.ID)
			}
			continue
		}
		r := answers[i]
		if r.Memory != nil {
			memories[n.ID] = *r.Memory
		}
		n = stageplan.Node(n.ID, n.Name, capacity.Space{Host: r.HostBytes, GPU: r.GPUBytes})
		n.Decode, n.Prefill, n.Groups, n.Engine = r.Speed.Decode, r.Speed.Prefill, asked[i].Groups, r.Engine
		n.FullWindows = asked[i].FullWindows
		n.HasFile = r.HasFile
		if !r.HasFile || !z.Sparse {
			n.Disk = max(0, r.DiskBytes)
		}
		s.rtts = append(s.rtts, r.rtt)
		s.nodes = append(s.nodes, n)
		if r.Previous.Generation > s.previous.Generation {
			s.previous = r.Previous
		}
	}
	s.residency = residency(s.nodes, memories, m.Digest)
	return s
}

// residency orders the nodes' memories for a plan, without the model that the plan is to replace.
func residency(nodes []scheduler.StageNode, memories map[member.ID]scheduler.Memory, digest string) (all scheduler.Residency) {
	add := func(id member.ID) {
		m := memories[id]
		m.Residents = slices.DeleteFunc(slices.Clone(m.Residents), func(r scheduler.Occupant) bool { return r.Digest == digest })
		all = append(all, m)
		delete(memories, id)
	}
	for _, n := range nodes {
		add(n.ID)
	}
	for _, id := range slices.Sorted(maps.Keys(memories)) {
		add(id)
	}
	return all
}

// links returns nil, for typical links, while a previous plan exists and the cluster may still be
// restarting: one slow ping to a node that is loading must not cost all stages their caches. Nor must links
// that were measured while they carried the layers of an early plan.
func (s *survey) links(uptime time.Duration) func(from, to int) scheduler.StageLink {
	if len(s.previous.Stages) > 0 && uptime < linkSettleTime || s.previous.Early {
		return nil
	}
	return s.link
}

// link is the path between two nodes as the receiver has measured it. That may have been under load,
// and a group pays for every round trip, so the way through this node bounds it.
func (s *survey) link(from, to int) scheduler.StageLink {
	for _, l := range s.peers[s.nodes[to].ID].Load.Links {
		if l.From == s.nodes[from].ID {
			return scheduler.StageLink{RTTMs: min(l.RTTMs, 1000*(s.rtts[from]+s.rtts[to]).Seconds()), Goodput: l.Goodput}
		}
	}
	return scheduler.StageLink{}
}
