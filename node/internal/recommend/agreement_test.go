package recommend

import (
	"bytes"
	"cmp"
	"fmt"
	"math/rand/v2"
	"testing"

	"tandem/cluster/member"
	"tandem/internal/capacity"
	"tandem/internal/need"
	"tandem/node/calc"
	"tandem/node/engine"
	"tandem/node/internal/pipeline"
	"tandem/node/internal/reports"
	"tandem/node/internal/runner"
	"tandem/node/internal/stageplan"
	"tandem/node/models/gguf"
	"tandem/node/models/gguf/gguftest"
	"tandem/scheduler"
)

// verdict is how a cluster runs a model: calc's word for it, and the nodes if it is split.
type verdict struct{ way, nodes string }

func splitVerdict(mode string, nodes []string) verdict {
	return verdict{cmp.Or(map[string]string{"tensor": "tensor", "experts": "expert"}[mode], "pipeline"), fmt.Sprint(nodes)}
}

func planVerdict(p scheduler.StagePlan) verdict {
	var nodes []string
	for _, st := range p.Stages {
		nodes = append(nodes, st.Name)
	}
	return splitVerdict(string(p.Mode), nodes)
}

// divisible has a complete header, so that it can form groups, with the size of a real model.
func divisible(t *testing.T, architecture string, size int64) model {
	file := gguftest.Files(gguftest.Divisible(architecture))[0]
	f, err := gguf.Read(bytes.NewReader(file), int64(len(file)))
	if err != nil {
		t.Fatal(err)
	}
	scale := size / f.WeightBytes
	for i := range f.Tensors {
		f.Tensors[i].Bytes *= scale
	}
	f.WeightBytes *= scale
	return model{ref: architecture, header: f}
}

func (c *cluster) calcVerdict(t *testing.T, m model, q calc.Question) verdict {
	q.KVType, q.MicroBatch, q.CacheRAM, q.Tokens = c.config.KVType, runner.MicroBatch, c.config.KVRAM, 1
	q.Links = []calc.Link{{Goodput: 117e6, RTTMs: 0.3}} // what the planners assume
	r, err := calc.Answer(calc.FromGGUF(m.header), q)
	if err != nil {
		t.Fatal(err)
	}
	s := r.Splits[0]
	if s.Plan == nil {
		return verdict{way: s.Choose}
	}
	return verdict{s.Choose, planVerdict(*s.Plan).nodes}
}

func (c *cluster) recommendVerdict(m model) verdict {
	e, err := c.place(m, chat)
	switch {
	case err != nil:
		return verdict{way: "none"}
	case c.runsWhole(m, e):
		return verdict{way: "data"}
	}
	return splitVerdict(e.Mode, e.Nodes)
}

// plannerVerdict takes the steps of a head's load, and checks that each node accepts its stage and
// that the cluster planner can pin the model.
func (c *cluster) plannerVerdict(t *testing.T, m model, sizes *stageplan.Sizes) verdict {
	var nodes []scheduler.StageNode
	var fitsAlone bool
	for i := range c.machines {
		r, _ := c.request(&c.machines[i], m, chat)
		_, refusal := engine.PlanLayout(r)
		n := c.machines[i].stageNode()
		n.Groups = true
		nodes, fitsAlone = append(nodes, n), fitsAlone || refusal == nil
	}
	if sizes == nil {
		return verdict{way: map[bool]string{true: "data", false: "none"}[fitsAlone]}
	}
	s := pipeline.NewSearch(&c.config, sizes, nodes)
	smallest, err := s.Smallest(0)
	groups := smallest.Mode.IsGroup() && nodes[0].Decode > 0
	switch {
	case fitsAlone && !groups:
		return verdict{way: "data"}
	case err != nil:
		return verdict{way: "none"}
	}
	s.Shape.Sequences = 1
	l, err := s.Choose(0)
	if err == nil && !l.Mode.IsGroup() { // the few columns of a test model divide too coarsely for its size
		err = c.loadStages(m, l)
	}
	if err != nil {
		t.Errorf("%s: %v", l.Reason, err)
	}
	s.Shape.Context = smallest.Context
	s.Shape.CompactWindow = smallest.Compact
	if why := c.pin(sizes.Model(s.Shape)); why != "" {
		t.Errorf("%s, but it cannot be pinned: %s", l.Reason, why)
	}
	return planVerdict(l.StagePlan)
}

// pin returns why the cluster planner finds no place for a split model, from its reported size.
func (c *cluster) pin(m scheduler.StageModel) string {
	in := scheduler.ClusterInput{Pins: []scheduler.Pin{{Model: "m", Digest: "m"}}, PinsOnly: true}
	for _, mc := range c.machines {
		in.Nodes = append(in.Nodes, scheduler.ClusterNode{ID: mc.id, Name: mc.name, Memory: scheduler.Memory{HostBytes: mc.host}})
	}
	in.Nodes[0].Files = []scheduler.ClusterFile{{Name: "m", Digest: "m", Split: []scheduler.StageModel{reports.NewSplitSize(m).StageModel()}}}
	return scheduler.PlanCluster(in).Unmet["m"]
}

// The machines have no GPUs, which calc does not model; TestRandomClusters has some.
func TestCalcRecommendAndPlannerAgree(t *testing.T) {
	need.Slow(t)
	var all []model
	for _, m := range catalog() {
		if m.projectorBytes = 0; !m.header.IsEmbedding {
			all = append(all, m)
		}
	}
	for _, size := range []int64{2 << 30, 9 << 30, 40 << 30} {
		all = append(all, divisible(t, "llama", size), divisible(t, "qwen3", size), divisible(t, "qwen3moe", size), divisible(t, "glm4moe", size))
	}
	settings, seen := defaults(t), map[string]int{}
	settings.Speculate = "off" // calc does not count its rollback states
	sizes := make([]*stageplan.Sizes, len(all))
	for i, m := range all {
		sizes[i], _ = runner.Headers.Sizes(m.header) // nil if it cannot be split
	}
	for seed := range uint64(1000) {
		random := rand.New(rand.NewPCG(seed, 47))
		i, c := random.IntN(len(all)), &cluster{config: settings}
		m, q := all[i], calc.Question{DecodeRate: []float64{0, 2, 10, 80}[random.IntN(4)], Context: []int{0, 0, 4096, 20_000}[random.IntN(4)]}
		q.PrefillRate = q.DecodeRate * float64(1+random.IntN(20))
		c.config.Auto.Context, c.config.Context = q.Context == 0, cmp.Or(q.Context, settings.Context)
		z := cmp.Or(sizes[i], &stageplan.Sizes{})
		whole := capacity.Part{Weights: z.Active * float64(z.Whole.WeightBytes), Experts: float64(z.Group.ExpertBytes), Layers: z.Whole.Layers, Activation: 4 * z.Whole.Embedding}
		speed := whole.Speed(q.DecodeRate, q.PrefillRate)
		for n := range 2 + random.IntN(3) {
			name, host := fmt.Sprint("n", n+1), 256<<20+random.Int64N(m.header.WeightBytes*5/4)
			q.Memory = append(q.Memory, host)
			c.machines = append(c.machines, machine{id: member.ID(name), name: name, host: host, stock: true, stages: true,
				decode: speed.Decode, prefill: speed.Prefill})
		}
		want := c.plannerVerdict(t, m, sizes[i])
		if a, b := c.calcVerdict(t, m, q), c.recommendVerdict(m); a != want || b != want || t.Failed() {
			t.Fatalf("seed %d, %s, %+v: the planner has %v, calc %v, recommend %v", seed, m.ref, q, want, a, b)
		}
		seen[want.way]++
	}
	t.Log(seen)
	for _, way := range []string{"data", "pipeline", "tensor", "expert", "none"} {
		if seen[way] == 0 {
			t.Errorf("no input leads to %q", way)
		}
	}
}
