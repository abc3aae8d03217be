package pipeline

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"tandem/cluster/member"
	"tandem/internal/capacity"
	"tandem/internal/units"
	"tandem/node/internal/contract"
	"tandem/node/internal/pipeline/head"
	"tandem/node/internal/pipeline/wire"
	"tandem/node/internal/runner"
	"tandem/node/internal/stageplan"
	"tandem/node/models"
	"tandem/node/models/slice"
	"tandem/scheduler"
)

// splitsTried bounds the splits of a trial, each of which may have to be copied.
const splitsTried = 3

// results are those of the trials of a model, as far as its pin allows their nodes.
func (p *Manager) results(m models.Model) capacity.Results {
	return slices.DeleteFunc(p.runner.Layouts.Results(m), func(r capacity.Result) bool { return !p.pinAllows(m, r.Kind) })
}

func (p *Manager) pinAllows(m models.Model, k capacity.Kind) bool {
	pin := p.pinned(m.Digest)
	if k.Nodes == "" {
		return pin.allows(p.self())
	}
	return !slices.ContainsFunc(nodesOf(k), func(id member.ID) bool { return !pin.allows(id) })
}

func nodesOf(k capacity.Kind) (ids []member.ID) {
	for id := range strings.SplitSeq(k.Nodes, ",") {
		ids = append(ids, member.ID(id))
	}
	return ids
}

// mayGain reports whether a split could beat this node, which holds a model.
func (p *Manager) mayGain(m models.Model, nodes []scheduler.StageNode) bool {
	measured := func(r capacity.Result) bool { return r.Nodes != "" && r.Problem == "" }
	return stageplan.MayGain(p.self(), nodes) || slices.ContainsFunc(p.results(m), measured)
}

// Hardware implements runner.Splitter.
func (p *Manager) Hardware(k capacity.Kind) (all []string) {
	peers := p.fleet.Snapshot()
	for _, id := range nodesOf(k) {
		if id != p.self() {
			all = append(all, fmt.Sprint(peers[id].Load.Engine, peers[id].GPUs))
		}
	}
	return all
}

// trialSearch asks the nodes, as a load does.
func (p *Manager) trialSearch(ctx context.Context, m models.Model) (stageplan.Search, survey, error) {
	z, err := p.sizes(m)
	if err != nil {
		return stageplan.Search{}, survey{}, err
	}
	previous, _ := p.history.lookup(m.Digest)
	if previous.Sparse { // the form that its layers are stored in
		if z, err = p.file(m).forms.sparse(); err != nil {
			return stageplan.Search{}, survey{}, err
		}
	}
	found := p.survey(ctx, m, z, p.candidatesFor(m, p.peers()), nil)
	s := p.surveyedSearch(m, z, found)
	s.Input.Link = found.link
	s.Input.Mode = scheduler.StageMode(p.env.Config.StageMode)
	if len(m.Adapters()) > 0 {
		s.Input.Mode = scheduler.ModePipeline
	}
	if !p.runner.Layouts.Fits(m) {
		s.Alone = nil
	}
	return s.Without(func(n scheduler.StageNode) bool { return !p.pinned(m.Digest).allows(n.ID) }), found, nil
}

// Candidates implements runner.Splitter.
func (p *Manager) Candidates(ctx context.Context, m models.Model, need int) (all []runner.Candidate, usual capacity.Kind) {
	if !p.maySplit(m) || p.hasRole() || p.fleet.Others() == 0 {
		return nil, usual
	}
	s, found, err := p.trialSearch(ctx, m)
	if err != nil {
		return nil, usual
	}
	splits := s.TrialSplits(need)
	splits = splits[:min(len(splits), splitsTried)]
	first, err := s.Corrected(need).Decide(need)
	for _, running := range p.leading() {
		if running.model.Digest == m.Digest {
			first, err = running.layout, nil
		}
	}
	if err == nil && !first.Whole {
		usual = s.Candidate(first).Kind
		splits = slices.Insert(splits, 0, first)
		if other := first; first.Offloaded() > 0 && s.ExpertBatch > 0 && !first.Mode.IsGroup() {
			other.ExpertCache = !first.ExpertCache
			splits = slices.Insert(splits, 1, other)
		}
	}
	for _, l := range splits {
		c := p.describe(m, s, found, l)
		if !slices.ContainsFunc(all, func(other runner.Candidate) bool { return other.Kind == c.Kind }) {
			all = append(all, c)
		}
	}
	return all, usual
}

// describe makes a Candidate of a split.
func (p *Manager) describe(m models.Model, s stageplan.Search, found survey, l stageplan.Layout) runner.Candidate {
	c := runner.Candidate{Candidate: s.Candidate(l), LoadSeconds: s.Workload.ReloadSeconds(m.Size)}
	sizes := s.Sizes.Model(s.Shape)
	var names []string
	for i, st := range l.Stages {
		names = append(names, st.Name)
		for _, gpu := range found.peers[st.Node].GPUs {
			c.Devices = append(c.Devices, fmt.Sprintf("%s (%s)", gpu.Name, units.Bytes(gpu.MemoryBytes)))
		}
		if len(found.peers[st.Node].GPUs) == 0 {
			c.Devices = append(c.Devices, "CPU")
		}
		stored := slices.ContainsFunc(found.previous.Stages, func(old scheduler.Stage) bool {
			return old.Node == st.Node && old.From == st.From && old.To == st.To && old.Share == st.Share
		})
		lacksFile := slices.ContainsFunc(found.nodes, func(n scheduler.StageNode) bool { return n.ID == st.Node && !n.HasFile })
		if !stored && lacksFile {
			c.CopyBytes += int64(l.Fraction(i) * float64(sizes.Stored(st.From, st.To)))
		}
	}
	c.LoadSeconds += float64(c.CopyBytes) / capacity.LinkGoodput
	c.Layout = strings.Join(names, " + ") + ", pipeline"
	if l.Mode.IsGroup() {
		c.Layout = fmt.Sprintf("%s, %s group", strings.Join(names, " + "), l.Mode)
	}
	if c.Predicted = c.Rates; l.ExpertCache {
		c.Layout += ", expert cache"
		c.Predicted = capacity.Rates{}
	}
	return c
}

// LoadKind implements runner.Splitter. No node records the plan or lists the pipeline, so the known one
// stays that of the model.
func (p *Manager) LoadKind(ctx context.Context, m models.Model, k capacity.Kind, need int, end context.CancelCauseFunc) (runner.Pipeline, capacity.Candidate, error) {
	s, found, err := p.trialSearch(ctx, m)
	if err != nil {
		return nil, capacity.Candidate{}, err
	}
	if slices.ContainsFunc(nodesOf(k), func(id member.ID) bool { return found.peers[id].Load.Stages == nil }) {
		return nil, capacity.Candidate{}, runner.ErrMachineLost
	}
	s.Measured = nil // its cuts are planned anew
	s, _ = s.Of(k)   // Candidates has listed it
	l, err := s.Choose(need)
	if err != nil || s.Candidate(l).Kind != k || l.Context < need || l.Evicts.WantedMs > 0 {
		return nil, capacity.Candidate{}, runner.ErrNoSuchPlace
	}
	if _, err := p.verify(ctx, m, l, s.Sizes.Sparse); err != nil {
		return nil, capacity.Candidate{}, err
	}
	o, err := p.headOptions(ctx, m, l, wire.Plan{Digest: m.Digest, Stages: l.Stages, Mode: l.Mode, Sparse: s.Sizes.Sparse, Trial: true})
	if err != nil {
		return nil, capacity.Candidate{}, err
	}
	o.Changed = func(*contract.Pipeline) {}
	o.Yield = func(string) { end(runner.ErrRequestCame) }
	o.Successors = func() []member.ID { return nil }
	backend, err := head.Open(ctx, o)
	if err != nil {
		o.Closed()
		return nil, capacity.Candidate{}, err
	}
	if k.ExpertCache && !slices.ContainsFunc(backend.Describe().Stages, func(st contract.Stage) bool { return st.ExpertCache == expertCacheOn }) {
		backend.Close()
		return nil, capacity.Candidate{}, errors.New("no stage could load the expert cache")
	}
	return backend, s.Candidate(l), nil
}

// Reachable implements runner.Splitter.
func (p *Manager) Reachable(ctx context.Context, k capacity.Kind) bool {
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	return k.Nodes == "" || !slices.ContainsFunc(nodesOf(k), func(id member.ID) bool {
		if id == p.self() {
			return false
		}
		_, err := p.mesh.Link.Probe(ctx, id)
		return err != nil || !p.peers()[id].Member.Serves()
	})
}

// admit ends this node's trial for a stage that serves requests. It keeps the slice of a trial from
// replacing the one that this node has in the model's last plan.
func (sh *stageHost) admit(ctx context.Context, o wire.Open, model *slice.Model, part slice.Part) error {
	if !o.Plan.Trial {
		sh.runner.EndTrial(ctx)
		return nil
	}
	digest, bytes := o.Model.Digest, runner.Headers.Stage(model, o.From, o.To).WeightBytes
	known, _ := sh.history.lookup(digest)
	_, stored := sh.store.StoredPart(digest, part)
	for i, st := range known.Stages {
		if st.Node == sh.manager.self() { // it becomes the most recently used
			sh.store.StoredPart(digest, slice.Part{From: st.From, To: st.To, Rank: RankIn(known.Mode, known.Stages, i), Sparse: known.Sparse})
		}
	}
	_, hasFile := sh.runner.ByDigest(digest)
	if free := sh.store.FreeBytes(); !stored && !(hasFile && part.Sparse) && free < bytes {
		return fmt.Errorf("its layers take %s beside those in use, and the disk has %s", units.Bytes(bytes), units.Bytes(free))
	}
	return nil
}
