package capacity

import (
	"math/rand/v2"
	"slices"
	"testing"
)

func seeds(t *testing.T, check func(r *rand.Rand)) {
	for seed := range uint64(2000) {
		if check(rand.New(rand.NewPCG(seed, 0))); t.Failed() {
			t.Fatalf("seed %d", seed)
		}
	}
}

func randomSpace(r *rand.Rand, most int64) Space {
	return Space{r.Int64N(2) * r.Int64N(most), r.Int64N(2) * r.Int64N(most), r.IntN(2)}
}

func TestVictimsAreEnoughAndNoMore(t *testing.T) {
	var evictions, refusals int
	seeds(t, func(r *rand.Rand) {
		n := Node{Space{20 + r.Int64N(100), r.Int64N(100), 1 + r.IntN(5)}, r.Int64N(2) * r.Int64N(150), r.IntN(4) == 0}
		need, sizes, order := randomSpace(r, 80), make([]Space, r.IntN(6)), []int{}
		for i := range sizes {
			sizes[i], order = randomSpace(r, 40), append(order, i)
		}
		fitsWithout := func(gone []int) bool {
			var used Space
			for i, s := range sizes {
				if !slices.Contains(gone, i) {
					used = used.Plus(s)
				}
			}
			return n.Fits(need, used)
		}
		victims, enough := Victims(n, need, order, func(i int) Space { return sizes[i] })
		if enough != fitsWithout(order) || enough != fitsWithout(victims) || !slices.IsSorted(victims) {
			t.Errorf("%+v beside %+v on %+v: victims %v, enough: %v", need, sizes, n, victims, enough)
		}
		if !enough {
			refusals++
			return
		}
		evictions += len(victims)
		for i, v := range victims {
			if fitsWithout(slices.Delete(slices.Clone(victims), i, i+1)) {
				t.Errorf("%+v beside %+v on %+v: %d of %v could stay", need, sizes, n, v, victims)
			}
		}
		if len(victims) > 0 && fitsWithout(order[:victims[len(victims)-1]]) {
			t.Errorf("%+v beside %+v on %+v: earlier ones than %v would do", need, sizes, n, victims)
		}
	})
	if evictions == 0 || refusals == 0 {
		t.Errorf("%d evictions and %d refusals", evictions, refusals)
	}
}

func TestFits(t *testing.T) {
	node := Space{Host: 10, GPU: 8, Engines: 2}
	for name, c := range map[string]struct {
		node       Node
		need, used Space
		want       bool
	}{
		"exactly":                      {Node{Space: node}, Space{5, 4, 1}, Space{5, 4, 1}, true},
		"no RAM":                       {Node{Space: node}, Space{6, 4, 1}, Space{5, 4, 1}, false},
		"no GPU memory":                {Node{Space: node}, Space{5, 5, 1}, Space{5, 4, 1}, false},
		"no place":                     {Node{Space: node}, Space{1, 1, 1}, Space{1, 1, 2}, false},
		"a stage needs no place":       {Node{Space: node}, Space{1, 1, 0}, Space{1, 1, 2}, true},
		"a head needs no memory":       {Node{Space: node, Limit: 1}, Space{0, 0, 1}, Space{20, 20, 1}, true},
		"alone on a small GPU":         {Node{Space: node, Limit: 9}, Space{1, 9, 1}, Space{}, true},
		"on the CPU beside a full GPU": {Node{Space: node}, Space{5, 0, 1}, Space{1, 9, 1}, true},
		"over the limit":               {Node{Space: node, Limit: 9}, Space{4, 1, 1}, Space{1, 4, 1}, false},
		"overflowing":                  {Node{Space: node, GPUOverflows: true}, Space{1, 10, 1}, Space{1, 6, 1}, true},
		"overflowing the RAM too":      {Node{Space: node, GPUOverflows: true}, Space{1, 11, 1}, Space{1, 6, 1}, false},
	} {
		if got := c.node.Fits(c.need, c.used); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestLimitLeavesRAMForBuffers(t *testing.T) {
	seeds(t, func(r *rand.Rand) {
		const gib = 1 << 30
		have, limit := Space{Host: gib + r.Int64N(64*gib), GPU: r.Int64N(2) * r.Int64N(48*gib)}, 3*gib+r.Int64N(64*gib)
		s, stages := have.Within(limit), have.ForStages(limit)
		if s.Bytes() > limit || !have.Holds(s) || s.Host < gib || !s.Holds(stages) || s.Within(limit) != s || have.Within(0) != have {
			t.Errorf("%+v within %d: %+v, and %+v for stages", have, limit, s, stages)
		}
	})
}

func TestStagesEndAtLegalCuts(t *testing.T) {
	seeds(t, func(r *rand.Rand) {
		count := 1 + r.IntN(12)
		sums := func(most int64) Sums {
			layers := make([]int64, count)
			for i := range layers {
				layers[i] = r.Int64N(most)
			}
			return Sum(layers)
		}
		l := &Layers{Weights: sums(20), KV: sums(10), Host: sums(3), Output: r.Int64N(30), Buffers: 1 + r.Int64N(5)}
		for end := 1; end <= count; end++ {
			if end == count || r.IntN(2) == 0 {
				l.Ends = append(l.Ends, end)
			}
		}
		from, in := r.IntN(count), Space{Host: r.Int64N(100), GPU: r.Int64N(2) * r.Int64N(100)}
		want := from
		for _, end := range l.Ends[slices.IndexFunc(l.Ends, func(end int) bool { return end > from }):] {
			bytes, buffers := l.Bytes(from, end), l.HostBuffers(from, end)
			onCPU, onGPU := in.GPU == 0 && bytes <= in.Host, bytes <= in.GPU && buffers <= in.Host
			if onCPU || onGPU {
				want = end
			}
			if takes := l.Takes(from, end, in.GPU); takes.GPU > in.GPU || takes.Bytes() < bytes || takes.Host < min(buffers, bytes) {
				t.Errorf("layers %d to %d of %+v take %+v of %+v", from, end, l, takes, in)
			}
		}
		if got := l.Fill(from, in); got != want {
			t.Errorf("%+v from %d in %+v: %d, want %d", l, from, in, got, want)
		}
	})
}

func TestContextsCoverTheNeed(t *testing.T) {
	seeds(t, func(r *rand.Rand) {
		trained, need := r.IntN(1<<r.IntN(23)), r.IntN(1<<r.IntN(23))
		c, most := ContextsFor(0, trained, need), min(max(trained, ContextStep), ContextMax)
		ordered := max(ContextStep, min(need, most)) <= c.Least && c.Least <= c.Floor && c.Floor <= c.Target && c.Target <= most
		if !ordered || c.Least > need+ContextStep || c.Target < min(ContextTarget, most) || ContextsFor(77, trained, need) != (Contexts{77, 77, 77}) {
			t.Errorf("trained for %d, and %d needed: %+v", trained, need, c)
		}
	})
}
