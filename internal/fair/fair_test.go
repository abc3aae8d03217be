package fair

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

// line is a queue of named tickets.
type line struct {
	Order
	waiting []*Ticket
}

func (l *line) add(n int, tenant string, priority int, job string, cost int) (last *Ticket) {
	for range n {
		last = &Ticket{Client: NewClient(tenant, priority), Job: job, Cost: cost}
		l.waiting = append(l.waiting, last)
	}
	return last
}

func (l *line) serve() *Ticket {
	t := l.Next(l.waiting)
	l.Serve(l.waiting, t)
	l.waiting = slices.DeleteFunc(l.waiting, func(w *Ticket) bool { return w == t })
	return t
}

func TestOrder(t *testing.T) {
	type group struct {
		n        int
		tenant   string
		priority int
		job      string
		cost     int
	}
	for name, c := range map[string]struct {
		groups []group
		want   string // tenant and job of each
	}{
		"similar requests keep their order": {[]group{{1, "", 0, "a", 100}, {1, "", 0, "b", 60}, {1, "", 0, "c", 80}}, "a b c"},
		"tenants take turns":                {[]group{{4, "a", 0, "", 100}, {2, "b", 0, "", 100}, {1, "c", 0, "", 100}}, "a b c a b a a"},
		"short passes long":                 {[]group{{1, "", 0, "a", 400}, {1, "", 0, "b", 400}, {1, "", 0, "c", 2}}, "c a b"},
		"one passes a batch of its size":    {[]group{{3, "", 0, "a", 50}, {1, "", 0, "b", 50}}, "b a a a"},
		"passing is bounded":                {[]group{{2, "a", 0, "", 100}, {5, "b", 0, "", 50}}, "b b a b b b a"},
		"priority":                          {[]group{{2, "a", -1, "", 10}, {10, "b", 0, "", 10}, {1, "c", 7, "", 40}}, "c b b b b b b b b a b b a"},
	} {
		var l line
		for _, g := range c.groups {
			l.add(g.n, g.tenant, g.priority, g.job, g.cost)
		}
		var got []string
		for len(l.waiting) > 0 {
			next := l.serve()
			got = append(got, next.Tenant+next.Job)
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s: %v, want %s", name, got, c.want)
		}
	}
}

// Whatever arrives later, a ticket is served after a bounded amount of other work.
func TestNothingStarves(t *testing.T) {
	const costMax, tenants = 8, 3
	for seed := range uint64(200) {
		r := rand.New(rand.NewPCG(seed, 1))
		var l line
		arrive := func(cost int) *Ticket {
			return l.add(1, fmt.Sprint(r.IntN(tenants)), r.IntN(3)-1, strings.Repeat("j", r.IntN(3)), cost)
		}
		var watched *Ticket
		for range 1 + r.IntN(6) {
			watched = arrive(1 + r.IntN(costMax))
		}
		// Each level of passing at most triples the wait, and each priority above multiplies it.
		bound := len(l.waiting) * 3 * costMax * 3 * tenants
		for range High - watched.Priority {
			bound *= priorityWeight + 1
		}
		floodCost := 1 + r.IntN(costMax)
		for work := 0; slices.Contains(l.waiting, watched); work += l.serve().Cost {
			if work > bound {
				t.Fatalf("seed %d: %+v still waits after work of %d", seed, watched, work)
			}
			for len(l.waiting) < 12 {
				arrive(1 + r.IntN(floodCost))
			}
		}
	}
}

// Two tenants that always have work waiting share the service by priority, however long their queues are.
func TestShares(t *testing.T) {
	for seed := range uint64(50) {
		r := rand.New(rand.NewPCG(seed, 2))
		var l line
		priority, costs := r.IntN(2), map[string]int{"a": 1 + r.IntN(100), "b": 1 + r.IntN(100)}
		l.add(2+r.IntN(20), "a", priority, "", costs["a"])
		l.add(2, "b", 0, "", costs["b"])
		work := map[string]int{}
		for work["b"] < 5*costs["b"] || work["a"] < 5*costs["a"] {
			next := l.serve()
			work[next.Tenant] += next.Cost
			l.add(1, next.Tenant, next.Priority, "", next.Cost)
		}
		low, high := 0.4, 2.5
		if priority == High {
			low, high = priorityWeight, 1.25*float64(priorityWeight*costs["b"]+costs["a"])/float64(costs["b"])
		}
		if ratio := float64(work["a"]) / float64(work["b"]); ratio < low || ratio > high {
			t.Errorf("seed %d: priority %d, costs %v: work %v", seed, priority, costs, work)
		}
	}
}

func TestHasShare(t *testing.T) {
	waiting, total := map[string]int{"0": 64}, 64
	for i, want := range []int{64, 32, 22, 16} {
		tenant := fmt.Sprint(i)
		for HasShare(waiting, tenant, 64) {
			waiting[tenant]++
			total++
		}
		if waiting[tenant] != want {
			t.Errorf("tenant %d got %d places of %d, want %d", i, waiting[tenant], total, want)
		}
	}
	if HasShare(nil, "a", 0) {
		t.Error("a place in a queue of length 0")
	}
}

func TestPredictMatchesService(t *testing.T) {
	for seed := range uint64(100) {
		random, l := rand.New(rand.NewPCG(seed, 1)), &line{}
		for range 30 {
			l.add(1, string(rune('a'+random.IntN(3))), random.IntN(3)-1, "", 1+random.IntN(100))
		}
		for range 10 { // so that there are turns and credit
			l.serve()
		}
		waiting := slices.Clone(l.waiting)
		predicted := l.Predict(l.waiting, 15)
		for _, i := range predicted {
			if l.serve() != waiting[i] {
				t.Fatalf("seed %d: the service differs from %v", seed, predicted)
			}
		}
		if len(predicted) != 15 {
			t.Fatalf("seed %d: %d tickets were predicted", seed, len(predicted))
		}
	}
}

func TestPatienceLetsMoreShortWorkPass(t *testing.T) {
	for patience, want := range map[int]int{0: 10, 4: 40} {
		l := &line{Order: Order{Patience: patience}}
		long := l.add(1, "", 0, "", 100)
		l.add(50, "", 0, "", 10)
		passed := 0
		for l.serve() != long {
			passed++
		}
		if passed != want {
			t.Errorf("patience %d: %d passed, want %d", patience, passed, want)
		}
	}
}
