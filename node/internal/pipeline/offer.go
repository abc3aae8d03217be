package pipeline

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dustin/go-humanize"

	"tandem/cluster/member"
	"tandem/internal/capacity"
	"tandem/internal/presence"
	"tandem/node/engine"
	"tandem/node/internal/config"
	"tandem/node/internal/contract"
	"tandem/node/internal/fleet"
	"tandem/node/internal/pipeline/wire"
	"tandem/node/internal/reports"
	"tandem/node/internal/runner"
	"tandem/node/internal/stageplan"
	"tandem/node/models"
	"tandem/scheduler"
)

const (
	filesMax      = 1024             // models whose sizes are cached, a few KiB each
	capacityTTL   = 2 * time.Second  // until this node's memory is read again
	shortageRetry = 30 * time.Second // what a client is told when there can be no pipeline
)

type fileKey struct {
	name, path     string
	size, modified int64
}

// file caches the sizes of a model, and its layouts for the last set of nodes.
type file struct {
	forms   forms
	led     atomic.Bool // this node has loaded its pipeline
	refused atomic.Bool // its pipeline could not be planned or loaded at some time
	// finishing counts the responses that wait for a pipeline and may use paused nodes.
	finishing atomic.Int32

	mu      sync.Mutex
	planned *stageplan.Sizes
	nodes   []scheduler.StageNode
	results capacity.Results
	whole   bool   // short requests run best on one node
	reason  string // for that
	offer   runner.SplitOffer
	split   []reports.SplitSize

	failed   map[member.ID]error // nodes whose stage failed in the last load; replaced, never changed
	unsplit  int                 // the need of the last load, if this node served that better alone
	failures int                 // loads in a row that ended with such nodes

	compared map[string]error // outcomes of comparisons that pipelines.json does not keep, by their key

}

func (p *Manager) file(m models.Model) *file {
	key := fileKey{m.Name, m.Path, m.Size, m.Modified.UnixNano()}
	p.mu.Lock()
	defer p.mu.Unlock()
	if f := p.mu.files[key]; f != nil {
		return f
	}
	if p.mu.files == nil || len(p.mu.files) >= filesMax {
		p.mu.files = map[fileKey]*file{}
	}
	p.mu.files[key] = &file{forms: p.localForms(m)}
	return p.mu.files[key]
}

// memory is this node's memory for stages, in bytes.
type memory struct {
	host, gpu int64
	read      time.Time
}

// capacity ignores small changes, which would make every node plan again.
func (p *Manager) capacity() memory {
	p.mu.Lock()
	c := p.mu.capacity
	p.mu.Unlock()
	if time.Since(c.read) < capacityTTL {
		return c
	}
	host, gpu := p.runner.Layouts.Capacity()
	host = capacity.Space{Host: host, GPU: gpu}.ForStages(p.env.Config.MemoryLimit).Host
	if max(host-c.host, c.host-host) > host/16 {
		c.host = host
	}
	c.gpu, c.read = gpu, time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.capacity = c
	return c
}

// candidates are the nodes that may be asked to run a stage, in the order of their ids.
func candidates(peers map[member.ID]fleet.Peer) (nodes []scheduler.StageNode) {
	for _, id := range slices.Sorted(maps.Keys(peers)) {
		peer := peers[id]
		if r := peer.Load.Stages; r != nil && r.Protocol == wire.Version && peer.Member.Serves() {
			n := stageplan.Node(id, peer.Member.Name, capacity.Space{Host: r.HostBytes, GPU: r.GPUBytes})
			n.Groups = r.Groups
			n.FullWindows = !r.Compact
			if r.Speed.Known() {
				n.Decode = r.Speed.Decode
				n.Prefill = r.Speed.Prefill
			}
			nodes = append(nodes, n)
		}
	}
	return nodes
}

// AllowPaused implements runner.Splitter.
func (p *Manager) AllowPaused(m models.Model) (done func()) {
	f := p.file(m)
	f.finishing.Add(1)
	return func() { f.finishing.Add(-1) }
}

// candidatesFor adds the paused nodes if a response cannot finish without them. It was handed over
// when the first of them paused, and the others could still have continued it.
func (p *Manager) candidatesFor(m models.Model, peers map[member.ID]fleet.Peer) []scheduler.StageNode {
	usable := func(peers map[member.ID]fleet.Peer) []scheduler.StageNode {
		if z, err := p.sizes(m); err == nil {
			return able(z, candidates(peers), peers)
		}
		return candidates(peers)
	}
	nodes := usable(peers)
	if p.file(m).finishing.Load() == 0 {
		return nodes
	}
	if _, offer := p.plannedOffer(m, nodes); offer.Err == nil {
		return nodes
	}
	resumed := maps.Clone(peers)
	for id, peer := range resumed {
		if peer.Load.Paused != "" {
			peer.Member.State = member.Alive
			resumed[id] = peer
		}
	}
	return usable(resumed)
}

func (p *Manager) search(m models.Model, z *stageplan.Sizes, nodes []scheduler.StageNode) stageplan.Search {
	s := NewSearch(&p.env.Config, z, nodes)
	s.Head, s.Encoder = p.self(), p.encoderBytes(m)
	s.Draft = p.runner.DraftBytes(m)
	s.Measured = p.results(m)
	for _, n := range nodes {
		if n.ID != p.self() {
			continue
		}
		taken := p.capacity().gpu // by other programs
		if n.GPU {
			taken -= n.Memory
		}
		s.Alone = new(p.runner.Layouts.WholeRequest(m, max(0, taken)))
	}
	return s
}

// NewSearch applies the settings of a head.
func NewSearch(c *config.Config, z *stageplan.Sizes, nodes []scheduler.StageNode) stageplan.Search {
	s := stageplan.Search{Sizes: z, Input: scheduler.StageInput{Nodes: nodes, Count: c.Stages, Mode: scheduler.StageMode(c.StageMode)},
		Shape: engine.Shape{MicroBatch: min(c.Batch, runner.MicroBatch), KVType: c.KVType, GPULayers: c.GPULayers, Block: c.Block}}
	s.Shape.Stock, s.Shape.Rollback = z.Whole.StateBytes > 0, runner.Rollback(*c) // whichever engine needs more
	if slices.ContainsFunc(z.Whole.PerLayer, func(l engine.LayerGeometry) bool { return l.ExpertBytes > 0 }) {
		s.ExpertBatch = runner.ExpertBatch(*c)
	}
	if !c.Auto.Context {
		s.Shape.Context = c.Context
	}
	if !c.Auto.Parallel {
		s.Shape.Sequences = c.Parallel
	}
	return s
}

// Offer implements runner.Splitter. It plans from reports, whereas Load asks the nodes.
func (p *Manager) Offer(m models.Model) *runner.SplitOffer {
	if !p.maySplit(m) {
		return nil
	}
	peers := p.peers()
	nodes := p.candidatesFor(m, peers)
	optional, grouped := p.env.Config.Stages == 0 && p.runner.Layouts.Fits(m), p.grouped(m)
	if optional && !grouped && !p.mayGain(m, nodes) {
		return nil
	}
	if optional && p.hasRole() {
		return nil
	}
	whole, offer := p.plannedOffer(m, nodes)
	if offer.Err != nil && !optional {
		if all := p.withReconnecting(peers); all != nil { // Load waits for them
			whole, offer = p.plannedOffer(m, p.candidatesFor(m, all))
		}
	}
	if z, err := p.sizes(m); err == nil {
		offer.Err = blameUnable(z, peers, offer.Err)
	}
	delete(peers, p.self())
	elsewhere := slices.ContainsFunc(slices.Collect(maps.Values(peers)), func(peer fleet.Peer) bool { return servesWhole(peer, m.Digest) })
	single := whole && (!grouped || elsewhere)
	switch {
	case (optional || elsewhere && p.env.Config.Stages == 0) && (single || offer.Err != nil):
		return nil
	case offer.Err != nil:
		p.file(m).refused.Store(true)
		offer.Err = p.unavailable(m, offer.Err)
	}
	return &offer
}

func (p *Manager) maySplit(m models.Model) bool {
	return p.enabled() && p.mesh.IsOpen() && !m.Info.IsEmbedding && m.Source != models.BuiltIn
}

// hasRole reports whether this node has a --role that a pipeline would override.
func (p *Manager) hasRole() bool {
	return p.env.Config.Role == "prefill" || p.env.Config.Role == "decode"
}

func (p *Manager) plannedOffer(m models.Model, nodes []scheduler.StageNode) (whole bool, _ runner.SplitOffer) {
	f := p.file(m)
	z, err := p.sizes(m)
	if err != nil {
		return false, runner.SplitOffer{Err: err}
	}
	results := p.results(m)
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.planned == z && slices.Equal(nodes, f.nodes) && slices.Equal(results, f.results) {
		return f.whole, f.offer
	}
	s := p.search(m, z, nodes)
	if len(results) > 0 {
		s.Workload.Traffic = p.runner.Layouts.Workload(m).Traffic
		s = s.Corrected(0)
	}
	f.planned, f.nodes, f.results, f.offer = z, nodes, results, runner.SplitOffer{}
	_, err = s.Smallest(0)
	usual, split := withoutGroups(s).Usual()
	f.whole = err == nil && !split
	f.reason = usual.Reason
	f.offer.Err = err
	if err == nil {
		l, _ := s.Choose(0) // fails only if Smallest does
		f.offer = runner.SplitOffer{Context: l.Context, Slots: l.Slots, Limit: max(l.Context, s.Limit()), Fast: withoutGroups(s).FastContext()}
	} else { // a long prompt must learn of the missing memory, not of a short context
		f.offer.Limit = s.Contexts(capacity.ContextMax).Least
	}
	return f.whole, f.offer
}

// withoutGroups is a search that leaves automatic groups to the review of a model in use, which measures the links.
func withoutGroups(s stageplan.Search) stageplan.Search {
	if !s.Input.Mode.IsGroup() {
		s.Input.Mode = scheduler.ModePipeline
	}
	return s
}

// Helpers implements runner.Splitter. It plans with the memory that the sleepers had, and takes the
// largest first.
func (p *Manager) Helpers(m models.Model) (ids []member.ID) {
	sleeping := map[member.ID]fleet.Peer{}
	for id, peer := range p.fleet.Snapshot() {
		if presence.Of(peer.Member.State).CanBeWoken {
			peer.Member.State = member.Alive
			sleeping[id] = peer
		}
	}
	if len(sleeping) == 0 {
		return nil
	}
	z, err := p.sizes(m)
	if offer := p.Offer(m); err != nil || offer == nil || offer.Err == nil {
		return nil
	}
	nodes := p.candidatesFor(m, p.peers())
	for _, spare := range stageplan.Spares(nil, able(z, candidates(sleeping), sleeping)) {
		nodes, ids = append(nodes, spare), append(ids, spare.ID)
		if _, err := p.search(m, z, nodes).Smallest(0); err == nil {
			return ids
		}
	}
	return nil
}

// Shortage implements runner.Splitter.
func (p *Manager) Shortage(m models.Model, tokens int) error {
	if offer := p.Offer(m); offer == nil || offer.Err != nil || tokens < offer.Limit {
		return nil // a load reports offer.Err
	}
	z, err := p.sizes(m)
	if err == nil {
		s := p.search(m, z, p.candidatesFor(m, p.peers()))
		_, err = s.Plan(s.Contexts(tokens+1).Least, 1)
	}
	if err != nil {
		return contract.Busy(http.StatusServiceUnavailable, shortageRetry, "model %s cannot hold %d tokens: %v", m.Name, tokens, err)
	}
	return nil
}

// Problems names the models whose pipeline this node has led, but that no longer fit.
func (p *Manager) Problems() (problems []string) {
	p.mu.Lock()
	files := maps.Clone(p.mu.files)
	p.mu.Unlock()
	for key, f := range files {
		if !f.led.Load() {
			continue
		}
		if m, err := p.store.Resolve(key.name); err == nil && p.file(m) == f && !p.sleeps(m) {
			if offer := p.Offer(m); offer != nil && offer.Err != nil {
				problems = append(problems, offer.Err.Error())
			}
		}
	}
	slices.Sort(problems)
	return problems
}

// sleeps reports whether a request for a local model would wake nodes for its pipeline.
func (p *Manager) sleeps(m models.Model) bool {
	return len(p.fleet.SleepingStages(reports.Target{Model: m, Local: true})) > 0
}

// unavailable says why a model has no pipeline. Unless several nodes are too small together, it
// starts with what would make the model fit on this one.
func (p *Manager) unavailable(m models.Model, err error) error {
	shortage, short := errors.AsType[*scheduler.StageMemoryError](err)
	if alone, ok := errors.AsType[*engine.NoMemoryError](p.runner.Layouts.LocalRefusal(m)); ok && (!short || shortage.Nodes < 2) {
		if short {
			alone.Remedy += fmt.Sprintf(". Or join more nodes, which then split the model: %s of memory is missing, plus buffers on each", humanize.IBytes(uint64(shortage.Missing)))
		} else {
			alone.Remedy += fmt.Sprintf(". It cannot be split across nodes: %v", err)
		}
		return alone
	}
	return p.cannotSplit(m, err)
}

func (p *Manager) cannotSplit(m models.Model, err error) error {
	return contract.Busy(http.StatusServiceUnavailable, shortageRetry, "model %s cannot be split across nodes: %v", m.Name, err)
}
