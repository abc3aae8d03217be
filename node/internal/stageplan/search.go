// Package stageplan chooses the layout of a model on several nodes from its header: whether it is split,
// and its context, slots and stages. It is pure. The head of a pipeline, an early download, recommend and
// calc all ask Search.Decide, which compares the predicted waits of package capacity.
package stageplan

import (
	"cmp"
	"slices"
	"sort"
	"strings"

	"tandem/cluster/member"
	"tandem/internal/capacity"
	"tandem/node/internal/layout"
	"tandem/scheduler"
)

// Node describes a node that offers some memory to stages.
func Node(id member.ID, name string, s capacity.Space) scheduler.StageNode {
	if s.GPU <= 0 {
		return scheduler.StageNode{ID: id, Name: name, Memory: min(s.Host, bytesMax)}
	}
	if limit := s.Bytes(); s.Host == limit/16 { // of --memory-limit on an older node: too little for buffers
		s = capacity.Space{Host: limit, GPU: s.GPU}.Within(limit)
	}
	return scheduler.StageNode{ID: id, Name: name, GPU: true, Memory: min(s.GPU, bytesMax), Offload: min(s.Host, bytesMax)}
}

// Layout is a plan with the context and slots that it has memory for.
type Layout struct {
	scheduler.StagePlan
	Context, Slots int
	Batch          int  // see wire.Settings
	Compact        bool // likewise
	ExpertCache    bool // likewise; only a trial chooses it
	// Whole says that the head runs the model by itself, with a layout of its own.
	Whole bool
	// Gain is the share of the wait that a split saves against that; 0 if the head could not run it.
	Gain float64

	drafts bool               // it has room for the prediction head
	whole  capacity.Candidate // if Whole
	// search and need are what it was chosen for.
	search *Search
	need   int
}

// Offloaded is the bytes that nodes with a GPU keep in RAM.
func (l Layout) Offloaded() (bytes int64) {
	for _, st := range l.Stages {
		bytes += st.Offloaded
	}
	return bytes
}

// Slower reports whether a turn takes clearly longer than with another layout.
func (l Layout) Slower(other Layout) bool { return l.Seconds > capacity.SpeedMargin*other.Seconds }

func (l Layout) evictsMore(other Layout) bool { return l.Evicts.WantedMs > other.Evicts.WantedMs }

func (l Layout) uses(id member.ID) bool {
	return slices.ContainsFunc(l.Stages, func(st scheduler.Stage) bool { return st.Node == id })
}

// Search chooses a layout.
type Search struct {
	Sizes *Sizes
	Input scheduler.StageInput // without Model
	Shape layout.Shape         // a Context or Sequences of 0 is automatic

	ExpertBatch int // see runner.ExpertBatch; 0 for a dense model

	Head    member.ID
	Encoder int64 // bytes that the head needs for images
	Draft   int64 // bytes of the head's draft model
	// Alone is what the head asks of package layout for the whole model; nil: it is rated as a stage.
	Alone *layout.LayoutRequest

	Workload capacity.Workload
	Measured capacity.Results // of trials, which Corrected applies

	NoOffload map[member.ID]bool // GPU nodes whose RAM may hold only buffers
	// Needed are the nodes that give nothing to a model which the head serves well at a short context.
	Needed map[member.ID]bool

	depth int               // the tokens that a typical turn follows
	kind  capacity.Kind     // see Of; zero if its nodes and mode are the planner's or the owner's
	cuts  []scheduler.Stage // at which a trial has measured that kind
}

// Plan places a context and a number of slots, unless these are explicit, with the prediction head if that is faster.
func (s Search) Plan(context, slots int) (Layout, error) {
	s.Shape.Context, s.Shape.Sequences = context, cmp.Or(s.Shape.Sequences, slots)
	plain, err := s.orCompact(s.place())
	if err != nil || plain.Mode.IsGroup() || s.Shape.Rollback == 0 || s.Sizes.Whole.MTP.WeightBytes == 0 {
		return plain, err
	}
	s.Shape.MTP = true
	s.Input.Mode = scheduler.ModePipeline
	l, err := s.orCompact(s.place())
	if err != nil {
		return plain, nil
	}
	dropped := l.Stages[len(l.Stages)-1].Offloaded > 0 && s.ExpertBatch == 0 // a stage gives up the head before a layer
	if dropped || l.evictsMore(plain) || l.Cost() >= plain.Cost() || s.keepsCuts(plain) && !s.keepsCuts(l) && !l.Beats(&plain.StagePlan) {
		return plain, nil
	}
	return l, nil
}

func (s Search) place() (Layout, error) {
	plan, err := scheduler.PlanStages(s.input())
	if s.kind.Nodes != "" && err == nil {
		plan = s.atMeasuredCuts(plan)
		plan.Reason = "measured as the fastest: " + plan.Describe()
	}
	l := Layout{StagePlan: plan, Context: s.Shape.Context, Slots: s.Shape.Sequences, Compact: s.Shape.CompactWindow, drafts: s.Shape.MTP}
	l.ExpertCache = s.kind.ExpertCache && l.Offloaded() > 0
	if err != nil || l.Offloaded() == 0 || l.Mode.IsGroup() || s.ExpertBatch <= s.Shape.MicroBatch {
		return l, err
	}
	// The cuts were chosen for large micro-batches without their buffers, which move more experts to the CPU.
	best, _ := s.retimed(l)
	if wide, _ := s.retimed(s.widenOrRecut(l)); wide.Seconds < best.Seconds {
		best = wide
	}
	best.Reason = strings.Replace(l.Reason, l.Describe(), best.Describe(), 1)

	// Each stage has such buffers, which can make one node, or one node less, the better choice after all.
	if s.Input.Count != 0 || len(best.Stages) == 1 || s.keepsCuts(best) {
		return best, nil
	}
	needs, _, _ := strings.Cut(best.Reason, ": ")
	for _, count := range slices.Compact([]int{len(best.Stages) - 1, 1}) {
		s.Input.Count = count
		if fewer, err := s.place(); err == nil && fewer.Cost() < best.Cost() && !fewer.evictsMore(best) {
			_, chosen, _ := strings.Cut(fewer.Reason, ": ") // without "--stages", which the owner has not given
			best = fewer
			best.Reason = needs + ": " + chosen
		}
	}
	return best, nil
}

// shapeOf is the shape of a layout's stages.
func (s Search) shapeOf(l Layout) layout.Shape {
	shape := s.Shape
	shape.Context = l.Context
	shape.Sequences = l.Slots
	shape.CompactWindow = l.Compact
	shape.MTP = l.drafts
	if l.Batch > 0 {
		shape.MicroBatch = l.Batch
		shape.CPUExperts = 1
	}
	return shape
}

// retimed predicts a pipeline as it is, with its own micro-batches. It returns false if one of its nodes is gone.
func (s Search) retimed(l Layout) (Layout, bool) {
	s.Shape = s.shapeOf(l)
	in := s.input()
	in.Model.OffloadBatch = s.Shape.MicroBatch
	plan, known := in.Retime(l.Stages)
	if !known {
		return l, false
	}
	l.Seconds = plan.Seconds
	l.DecodeRate = plan.DecodeRate
	l.PrefillRate = plan.PrefillRate
	return l, true
}

// input describes s.Shape to the scheduler.
func (s Search) input() scheduler.StageInput {
	m := s.Sizes.Model(s.Shape)
	m.OffloadBatch = s.ExpertBatch
	m.Depth = s.depth
	m.Filled = s.Sizes.Whole.KVRead(s.Shape.KVType, s.depth) / float64(max(1, capacity.Sum(m.KV).Of(0, len(m.KV))))
	s.Input.Model = m
	s.Input.Nodes = s.usable()
	s.Input.Traffic = s.Workload.Traffic
	return s.Input
}

// Without is the search in which some nodes have no memory.
func (s Search) Without(excluded func(scheduler.StageNode) bool) Search {
	s.Input.Nodes = slices.Clone(s.Input.Nodes)
	for i := range s.Input.Nodes {
		if n := &s.Input.Nodes[i]; excluded(*n) {
			n.Memory, n.Offload = 0, 0
		}
	}
	return s
}

func (s Search) index(id member.ID) int {
	return slices.IndexFunc(s.Input.Nodes, func(n scheduler.StageNode) bool { return n.ID == id })
}

// Contexts are the lengths that cover need.
func (s Search) Contexts(need int) capacity.Contexts {
	return capacity.ContextsFor(s.Shape.Context, s.Sizes.trained, need)
}

// longest is the most context that the model and the flags allow.
func (s Search) longest() int { return s.Contexts(capacity.ContextMax).Least }

// Smallest is the least layout that is worth loading. A need that cannot be met gets the
// longest context that fits: offers count on memory that other programs may hold.
func (s Search) Smallest(need int) (Layout, error) {
	l, err := s.Plan(s.Contexts(need).Floor, 1)
	switch {
	case err == nil:
		return l, nil
	case need > capacity.ContextFloor:
		if l, err := s.Plan(s.Limit(), 1); err == nil {
			return l, nil
		}
	}
	return s.Plan(s.Contexts(0).Least, 1)
}

// Choose is the best layout of stages for a request that needs so many tokens. Its context covers that
// and the workload, and beyond them has the least price. Spare memory then becomes context and slots.
func (s Search) Choose(need int) (Layout, error) {
	l, err := s.priced(need)
	if err != nil {
		return l, err
	}
	return l.finished(), nil
}

// priced is the first half of Choose.
func (s Search) priced(need int) (Layout, error) {
	need = beyondFloor(need)
	s = s.covering(need)
	least, err := s.Smallest(s.depth)
	if s.depth > need { // a context that no request has asked for evicts nothing
		if asked, askedErr := s.Smallest(need); err != nil || askedErr == nil && least.evictsMore(asked) {
			least, err = asked, askedErr
		}
	}
	if err != nil {
		return least, err
	}

	s, least = s.withoutOffload(least, need)
	s, least = s.withDraft(least, least.Context)
	if need == 0 && s.Workload.Unused() && s.fillsGPUs(least) {
		need = capacity.FirstPrompt
		s = s.covering(need)
	}
	l := s.cheapest(least, need)
	l.search = &s
	l.need = need
	return l, nil
}

// fillsGPUs reports whether more context changes a layout gradually: it moves experts to a CPU, or cuts away from a GPU.
func (s Search) fillsGPUs(l Layout) bool {
	if l.Offloaded() > 0 {
		return s.ExpertBatch > 0
	}
	return len(l.Stages) > 1 && s.usesGPU(l)
}

func (s Search) usesGPU(l Layout) bool {
	return slices.ContainsFunc(s.Input.Nodes, func(n scheduler.StageNode) bool { return n.GPU && l.uses(n.ID) })
}

// finished is the second half of Choose.
func (l Layout) finished() Layout {
	more := l.search.withSpareMemory(l)
	more.Reason = withAlternatives(more.Reason, l.Reason)
	more.Gain = l.Gain
	more.search = l.search
	more.need = l.need
	return more
}

// covering times turns at the context that a request or the workload reaches.
func (s Search) covering(need int) Search {
	s.depth = min(beyondFloor(max(need, s.Workload.Context)), s.longest())
	return s
}

// beyondFloor is 0 for a short request, so that all of those get one layout.
func beyondFloor(need int) int {
	if need <= capacity.ContextFloor {
		return 0
	}
	return need
}

// price is the seconds for each turn of a conversation that needs so many tokens now.
func (s Search) price(l Layout, need int) float64 {
	if s.Shape.Context > 0 {
		return l.Cost()
	}
	return l.Cost() + s.Workload.Outgrowing(beyondFloor(need), l.Context, s.longest(), s.Sizes.weightBytes())
}

// recutting is the search in which a reload also takes the start of l, if more context would move its cuts.
func (s Search) recutting(l Layout) Search {
	if s.ExpertBatch == 0 && l.Offloaded() == 0 && len(l.Stages) > 1 {
		s.Workload.Reload = s.Workload.ReloadSeconds(s.Sizes.weightBytes()) + l.StartSeconds
	}
	return s
}

// cheapest is the layout with the least price among those with a longer context than least.
func (s Search) cheapest(least Layout, need int) Layout {
	limit := s.longest()
	guessed := s.depth == 0 // that a conversation will grow
	if guessed {
		limit = s.spareLimit(least)
	}
	price := func(l Layout) float64 { return s.recutting(l).price(l, need) }
	best, lowest := least, price(least)
	for _, context := range capacity.ContextsAhead(need, least.Context, max(limit, least.Context), capacity.ContextTarget)[1:] {
		l, err := s.Plan(context, 1)
		if err != nil || guessed && l.Slower(least) {
			break
		}
		if price := price(l); price <= capacity.Free*lowest && s.mayReplace(l, least) {
			best = l
			lowest = min(lowest, price)
		}
	}
	return best
}

// withoutOffload confines the search for a dense model to GPUs and whole machines, if those hold its least layout
// at about the same speed. Every turn would push more layers onto a CPU otherwise, and agents compact before that.
// The previous cuts are given up for it only if a request has outgrown them.
func (s Search) withoutOffload(least Layout, need int) (Search, Layout) {
	confined := s
	confined.Input.NoOffload = true
	switch {
	case s.ExpertBatch > 0 || least.Mode.IsGroup():
		return s, least
	case least.Offloaded() == 0:
		return confined, least
	case s.keepsCuts(least) && need == 0:
		return s, least
	}
	l, err := confined.Plan(least.Context, 1)
	if err != nil || l.Slower(least) || l.evictsMore(least) {
		return s, least
	}
	return confined, l
}

// mayReplace reports whether l keeps what another layout keeps: models in demand, and the previous
// cuts with their caches. Changing those later costs no more than now.
func (s Search) mayReplace(l, other Layout) bool {
	return !l.evictsMore(other) && (s.keepsCuts(l) || !s.keepsCuts(other))
}

// spareLimit is the context that a layout gets without being asked. RAM has other uses too, and
// without a GPU nothing else would bound it.
func (s Search) spareLimit(l Layout) int {
	if !s.usesGPU(l) {
		return s.Contexts(0).Target
	}
	return s.Contexts(max(capacity.ContextLong, 2*s.depth)).Least
}

// withSpareMemory gives a layout the context and the slots for which its nodes have room. That may move
// cuts that are new anyway, at a cost of up to a tenth: moving them later would lose the prefix cache.
func (s Search) withSpareMemory(first Layout) Layout {
	s = s.Without(func(n scheduler.StageNode) bool { return !first.uses(n.ID) })
	best, tolerance := first, capacity.SpeedMargin
	if first.Gain > 0 { // the split must remain worth its nodes
		tolerance = min(tolerance, 1/(1-first.Gain))
	}
	try := func(context, slots int) bool {
		l, err := s.Plan(context, slots)
		if err != nil || l.Offloaded() > first.Offloaded() || l.Seconds > tolerance*first.Seconds || l.Mode != first.Mode || len(l.Stages) != len(first.Stages) || !s.mayReplace(l, first) {
			return false
		}
		best = l
		return true
	}
	addSlots := func() {
		for s.Shape.Sequences == 0 && best.Slots < capacity.AutoSlots && try(best.Context, best.Slots+1) {
		}
	}
	addContext := func(limit int) {
		from, slots := best.Context, best.Slots
		longest(from, limit, func(context int) bool { return try(context, slots) })
	}

	// Requests share the rows of one slot, except in these layouts.
	addContext(min(s.Contexts(0).Target, s.spareLimit(first)))
	if s.Sizes.Sparse || first.Compact || first.Mode.IsGroup() {
		addSlots()
	}
	if s.OffGPUs(first) > 0 { // each further layer that leaves a GPU is slow for every turn
		tolerance = capacity.Free * best.Seconds / first.Seconds
	}
	addContext(s.spareLimit(first))
	addSlots()
	return best
}

// withAlternatives describes one plan, and the plans that another was preferred to.
func withAlternatives(chosen, compared string) string {
	chosen, _, _ = strings.Cut(chosen, "; ")
	if _, others, found := strings.Cut(compared, "; "); found {
		return chosen + "; " + others
	}
	return chosen
}

// longest is the greatest context up to limit that is acceptable, in steps from one that is. The last
// call that accepts a context is for that one.
func longest(from, limit int, acceptable func(context int) bool) int {
	context := func(steps int) int { return max(from, min(from+steps*capacity.ContextStep, limit)) }
	steps := layout.RoundUp(max(0, limit-from), capacity.ContextStep) / capacity.ContextStep
	return context(sort.Search(steps, func(i int) bool { return !acceptable(context(i + 1)) }))
}

// withDraft leaves room for the draft model on the head, unless that costs a layer on a GPU or a part of
// the smallest layout's context. The draft model then gets what the stage leaves.
func (s Search) withDraft(smallest Layout, need int) (Search, Layout) {
	head := s.index(s.Head)
	if s.Draft == 0 || head < 0 {
		return s, smallest
	}
	reserved := s
	reserved.Input.Nodes = slices.Clone(s.Input.Nodes)
	n := &reserved.Input.Nodes[head]
	n.Memory = max(0, n.Memory-s.Draft)
	if n.GPU { // for its worker, and the margin that its own layout keeps
		n.Memory = max(0, n.Memory-2*layout.ContextBytes)
	}
	l, err := reserved.Smallest(need)
	if err != nil || l.Offloaded() > smallest.Offloaded() || l.Slower(smallest) && len(l.Stages) > len(smallest.Stages) || l.Context < smallest.Context || l.evictsMore(smallest) {
		return s, smallest
	}
	return reserved, l
}

// widen gives a layout with experts on a CPU larger micro-batches, if every stage has a GPU and
// room for the buffers both there and in RAM, with only experts left to its CPU and no further
// Model evicted. A CPU stage would take too long for such a step.
func (s Search) widen(l Layout) Layout {
	narrow := s.shapeOf(l)
	wide := narrow
	wide.MicroBatch, wide.CPUExperts = min(s.ExpertBatch, l.Context), 1
	if wide.MicroBatch <= narrow.MicroBatch {
		return l
	}
	before, after, stages := s.Sizes.Model(narrow), s.Sizes.Model(wide), slices.Clone(l.Stages)
	for i := range stages {
		st := &stages[i]
		node := s.index(st.Node)
		n, was := s.Input.Nodes[node], *st
		st.Bytes += after.Buffers - before.Buffers + capacity.Sum(after.KV).Of(st.From, st.To) - capacity.Sum(before.KV).Of(st.From, st.To) // logits and windows grow
		var experts int64
		for _, layer := range s.Sizes.Whole.PerLayer[st.From:st.To] {
			experts += layer.ExpertBytes
		}
		if st.Offloaded = max(0, st.Bytes-n.Memory); !n.GPU || st.Offloaded > experts || st.Offloaded+after.Buffers > n.Offload {
			return l
		}
		if r := s.Input.Residency; node < len(r) && len(r[node].Displaced(st.Offloaded+after.Buffers, st.Bytes-st.Offloaded)) >
			len(r[node].Displaced(was.Offloaded+before.Buffers, was.Bytes-was.Offloaded)) {
			return l
		}
	}
	l.Stages, l.Batch = stages, wide.MicroBatch
	return l
}

// widenOrRecut is widen, with other cuts if those of l leave a node no RAM for the buffers. One full node
// would otherwise make every stage copy its experts four times as often.
func (s Search) widenOrRecut(l Layout) Layout {
	if wide := s.widen(l); wide.Batch > 0 || len(l.Stages) < 2 || s.keepsCuts(l) {
		return wide
	}
	in, wide := s.input(), l
	wide.Batch = min(s.ExpertBatch, l.Context)
	growth := s.Sizes.Model(s.shapeOf(wide)).Buffers - in.Model.Buffers
	in.Nodes = slices.Clone(in.Nodes)
	for i := range in.Nodes { // it holds the buffers, and the experts that they displace from its GPU
		in.Nodes[i].Offload = max(0, in.Nodes[i].Offload-2*growth)
	}
	plan, err := scheduler.PlanStages(in)
	if err != nil || plan.Mode.IsGroup() {
		return l
	}
	recut := l
	recut.StagePlan = plan
	if recut = s.widen(recut); recut.Batch == 0 || recut.evictsMore(l) {
		return l
	}
	return recut
}

// Limit is the longest context of any layout.
func (s Search) Limit() int {
	s.Input.Residency = nil // it decides where a layout goes, not whether it fits
	return longest(s.Contexts(0).Least, s.longest(), func(context int) bool {
		_, err := s.Plan(context, 1)
		return err == nil
	})
}

// OffGPUs is the layers of a layout that no dedicated GPU computes.
func (s Search) OffGPUs(l Layout) (layers float64) {
	for i, st := range l.Stages {
		share := 1.0
		if node := s.index(st.Node); node >= 0 && s.Input.Nodes[node].GPU {
			share = float64(st.Offloaded) / float64(st.Bytes)
		}
		layers += share * l.Fraction(i) * float64(st.To-st.From)
	}
	return layers
}

func (s Search) keepsCuts(l Layout) bool {
	return slices.EqualFunc(l.Stages, s.Input.Previous, func(a, b scheduler.Stage) bool { return a.Node == b.Node && a.To == b.To && a.Share == b.Share })
}

// usable is the nodes with the memory that stages may take.
func (s Search) usable() []scheduler.StageNode {
	nodes, buffers := slices.Clone(s.Input.Nodes), s.Input.Model.Buffers+capacity.Sum(s.Input.Model.Host).Of(0, s.Sizes.Whole.Layers)
	for i := range nodes {
		switch n := &nodes[i]; {
		case s.NoOffload[n.ID]:
			n.Offload = min(n.Offload, buffers)
		case n.ID != s.Head:
		case n.Offload >= max(2*s.Encoder, s.Encoder+buffers):
			n.Offload -= s.Encoder
		default: // a CPU node, or --memory-limit is spent on the GPUs
			n.Memory = max(0, n.Memory-s.Encoder)
		}
	}
	return nodes
}

// Spares returns the nodes that a plan does not use, the largest first.
func Spares(previous []scheduler.Stage, nodes []scheduler.StageNode) []scheduler.StageNode {
	spares := slices.DeleteFunc(slices.Clone(nodes), func(n scheduler.StageNode) bool {
		return slices.ContainsFunc(previous, func(st scheduler.Stage) bool { return st.Node == n.ID })
	})
	gpuMemory := func(n scheduler.StageNode) int64 {
		if n.GPU {
			return n.Memory
		}
		return 0
	}
	slices.SortStableFunc(spares, func(a, b scheduler.StageNode) int {
		return cmp.Or(cmp.Compare(gpuMemory(b), gpuMemory(a)), cmp.Compare(b.Memory, a.Memory))
	})
	return spares
}

// WithSpares gives the stages of lost nodes to the largest unused ones. If that fits, the
// other stages keep their weights and prefix caches.
func WithSpares(previous []scheduler.Stage, nodes []scheduler.StageNode) []scheduler.Stage {
	stages, spares := slices.Clone(previous), Spares(previous, nodes)
	for i, st := range stages {
		if len(spares) > 0 && !slices.ContainsFunc(nodes, func(n scheduler.StageNode) bool { return n.ID == st.Node }) {
			stages[i].Node, spares = spares[0].ID, spares[1:]
		}
	}
	return stages
}
