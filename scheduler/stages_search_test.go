package scheduler

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"tandem/cluster/member"
	"tandem/internal/capacity"
)

// randomInput has unequal layers, some legal cuts, and machines with GPUs or without.
func randomInput(random *rand.Rand, machines, layers int) StageInput {
	in := StageInput{Mode: ModePipeline, Model: StageModel{Output: 1 << 30, Buffers: 1 << 29, Activation: 20480, Chunk: capacity.Chunk, Filled: random.Float64()}}
	m := &in.Model
	for i := range layers {
		m.Weights = append(m.Weights, (16+random.Int64N(24))<<30/int64(layers))
		m.KV = append(m.KV, random.Int64N(2)*random.Int64N(16<<30)/int64(layers))
		if i > 0 && random.IntN(8) > 0 {
			m.Cuts = append(m.Cuts, i)
		}
	}
	if random.IntN(2) == 0 {
		m.Host = make([]int64, layers)
	}
	if random.IntN(3) == 0 {
		m.Experts = 0.9
		m.Active = 0.13
		m.OffloadBatch = 2048
	}
	in.Traffic = capacity.Traffic{Prompt: 8000 * random.Float64(), Response: 1 + 600*random.Float64(), Streams: 1 + float64(random.IntN(3))}
	for i := range machines {
		n := StageNode{ID: member.ID(fmt.Sprint(i)), Name: fmt.Sprint(i), GPU: random.IntN(4) > 0, Memory: (4 + random.Int64N(20)) << 30, Decode: 100e9 + 900e9*random.Float64()}
		n.Prefill = n.Decode * (8 + 32*random.Float64())
		if n.GPU {
			n.Offload = (1 + random.Int64N(32)) << 30
		}
		in.Nodes = append(in.Nodes, n)
	}
	in.Link = func(from, to int) StageLink {
		return StageLink{RTTMs: 0.2 * float64(1+from*to%5), Goodput: 117e6 * float64(1+(from+to)%3)}
	}
	return in
}

// exhaustive is the least cost of every order of every set of nodes, with every cut.
func exhaustive(s *stageSearch, order, ends []int) float64 {
	from := 0
	if len(ends) > 0 {
		from = ends[len(ends)-1]
	}
	if from == s.layers {
		p := s.estimate(order, ends)
		return p.Cost()
	}
	least := math.Inf(1)
	for node := range s.Nodes {
		for _, to := range s.sizes.Ends {
			if to > from && !slices.Contains(order, node) && s.fits(node, from, to) {
				least = min(least, exhaustive(s, append(slices.Clip(order), node), append(slices.Clip(ends), to)))
			}
		}
	}
	return least
}

func TestSearchEqualsAnExhaustiveOne(t *testing.T) {
	var compared int
	for seed := range uint64(500) {
		random := rand.New(rand.NewPCG(seed, 111))
		in := randomInput(random, 1+random.IntN(3), 4+random.IntN(24))
		s := newStageSearch(in)
		want := exhaustive(s, nil, nil)
		got, err := PlanStages(in)
		if (err != nil) != math.IsInf(want, 1) {
			t.Fatalf("seed %d: %v, but the best plan costs %.2f s", seed, err, want)
		}
		if err != nil || s.fastestHolds() {
			continue
		}
		compared++
		if math.Abs(got.Cost()/want-1) > 1e-6 {
			t.Errorf("seed %d: %s costs %.3f s, and the best plan %.3f", seed, got.Reason, got.Cost(), want)
		}
	}
	if compared < 300 {
		t.Errorf("only %d inputs have a choice", compared)
	}
}

// Among many machines only some orders are tried. The links here differ far more than those of a home.
func TestBoundedSearchIsNearlyExact(t *testing.T) {
	const homes = 60
	var missed int
	for seed := range uint64(homes) {
		random := rand.New(rand.NewPCG(seed, 112))
		in := randomInput(random, 5+random.IntN(2), 32)
		s := newStageSearch(in)
		all := &planRanking{stageSearch: s, fewest: 1, most: len(in.Nodes), cost: (*StagePlan).Cost, tried: map[[StagesMax]int]bool{}}
		for count := range all.most {
			all.tryAll(nil, s.largest(), count+1)
		}
		got, err := PlanStages(in)
		if err == nil && s.fastestHolds() {
			continue
		}
		ratio := got.Cost() / all.best[0].cost
		if ratio > 1.05 {
			missed++
		}
		if err != nil || ratio > 1.3 {
			t.Errorf("seed %d: %s costs %.2f times as much as the best plan: %v", seed, got.Reason, ratio, err)
		}
	}
	if missed > homes/20 {
		t.Errorf("%d of %d plans cost over 1.05 of the best", missed, homes)
	}
}

func TestCutsChangeOnlyIfThatPays(t *testing.T) {
	in := StageInput{Model: EvenStageModel(64, 16<<30, 4<<30), Nodes: []StageNode{
		{ID: "a", Name: "a", GPU: true, Memory: 18 << 30, Decode: 700e9, Prefill: 24e12, HasFile: true},
		{ID: "b", Name: "b", GPU: true, Memory: 18 << 30, Decode: 280e9, Prefill: 8e12},
	}}
	for cut, kept := range map[int]bool{48: true, 16: false} {
		in.Previous = []Stage{{Node: "a", To: cut}, {Node: "b", From: cut, To: 64}}
		p, err := PlanStages(in)
		if err != nil || (p.Stages[0].To == cut) != kept || (p.StartSeconds == 0) != kept {
			t.Errorf("after a cut at %d: %s, in %.0f s, %v", cut, p.Reason, p.StartSeconds, err)
		}
	}
}
