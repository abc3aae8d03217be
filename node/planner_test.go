package node_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"tandem/cluster/member"
	"tandem/internal/household"
	"tandem/internal/need"
	"tandem/node"
	"tandem/node/engine/enginetest"
	"tandem/node/nodetest"
	"tandem/scheduler"
)

// TestSelfBenchmark: a model is measured before the first request, the figures are in
// what other nodes are told, and a new process reads them instead of measuring again.
func TestSelfBenchmark(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		n := startVirtual(t, babble(), func(c *node.Config) { c.DataDir = dir })
		measured := func(s node.Status) bool { return len(s.Models) == 1 && s.Models[0].Rates.Measured != nil }
		n.Until("the model is measured", func(s node.Status) bool {
			return measured(s) && s.Models[0].KVKept
		})
		s := n.Status(context.Background()).(node.Status)
		r := s.Models[0].Rates
		if r.PrefillMs <= 0 || len(r.Decode) != 3 || r.Decode[0].Ms < 2 || r.Measured.Rounds != 5 {
			t.Errorf("rates %+v", r)
		}
		if s.Models[0].Computed != 0 || s.Models[0].Generated != 0 || s.Models[0].Resident != 0 {
			t.Errorf("the measurement counts as requests: %+v", s.Models[0])
		}
		file := filepath.Join(dir, "self-bench.json")
		n.Until("the figures are written", func(node.Status) bool { _, err := os.Stat(file); return err == nil })
		n.Close()
		again := startVirtual(t, babble(), func(c *node.Config) {
			c.DataDir = dir
		})
		again.Until("the figures are read", measured)
		if at := again.Status(context.Background()).(node.Status).Models[0].Rates.Measured.At; !at.Equal(r.Measured.At) {
			t.Errorf("it was measured at %v, again at %v", r.Measured.At, at)
		}
	})
}

// TestMeasuredWhileOthersAnswer: a node whose callers are answered by another one is idle.
// Were it not measured, they would go on being answered there for want of figures.
func TestMeasuredWhileOthersAnswer(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		slow := enginetest.Options{StepTime: 20 * time.Millisecond}
		nodes := []*household.Machine{h.Start(tinySpec(h, slow, "--self-bench off"))}
		nodes = slices.Insert(nodes, 0, h.Start(tinySpec(h, slow, "")))
		nodes[0].Until("it knows the other one", func(node.Status) bool { return nodes[0].Holders(nodetest.Model) == 1 })
		drain(t, nodes[0], nodes[1])
		ctx, leave := context.WithCancel(t.Context())
		resp := openChat(t, ctx, nodes[0], "go on", `,"max_tokens":900`)
		defer resp.Body.Close()
		defer leave()
		if layoutStatus(nodes[0]).Models[0].Rates.Measured != nil {
			t.Fatal("it was measured before the request")
		}
		nodes[0].Until("it is measured", func(s node.Status) bool { return s.Models[0].Rates.Measured != nil })
		if s := nodes[1].Status(t.Context()).(node.Status); s.Models[0].Running != 1 {
			t.Errorf("%d answers run on the other one, want the one that its caller still reads", s.Models[0].Running)
		}
	})
}

// TestBadFiguresAreMeasuredAnew: a damaged file stops nothing.
func TestBadFiguresAreMeasuredAnew(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "self-bench.json"), []byte(`{"x":{"prefill":[]}}`), 0o600); err != nil {
		t.Fatal(err)
	}
	n := nodetest.Start(t, babble(), func(c *node.Config) { c.DataDir = dir })
	n.Until("the model is measured", func(s node.Status) bool { return len(s.Models) == 1 && s.Models[0].Rates.Measured != nil })
}

// fixedPlans proposes one plan after the other, as the test says.
type fixedPlans struct {
	mu    sync.Mutex
	roles map[string]member.Role // by name
	asked int
}

func (p *fixedPlans) want(roles map[string]member.Role) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.roles = roles
}

func (p *fixedPlans) step(in scheduler.PlanInput) scheduler.Verdict {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.asked++
	v := scheduler.Verdict{Roles: map[member.ID]member.Role{}, Reasons: []string{"the test says so"}}
	for _, n := range in.Nodes {
		if r := p.roles[n.Name]; r != "" && r != member.Hybrid {
			v.Roles[n.ID] = r
			v.Change = v.Change || in.Roles[n.ID] != r
		}
	}
	v.Change = v.Change || len(v.Roles) != len(in.Roles)
	return v
}

// planned is a machine that follows p while it leads.
func planned(h *household.House, p *fixedPlans, flags string) household.Spec {
	spec := tinySpec(h, enginetest.Options{StepTime: 50 * time.Millisecond}, flags)
	spec.Configure = func(c *node.Config) { c.PlanStep = p.step }
	return spec
}

// haveRoles waits until every node sees the roles, by name.
func haveRoles(t *testing.T, nodes []*household.Machine, roles map[string]member.Role) {
	t.Helper()
	for _, n := range nodes {
		n.Until(fmt.Sprintf("the nodes have roles %v", roles), func(s node.Status) bool {
			for _, m := range s.Cluster.Members {
				want := roles[m.Name]
				if want == "" {
					want = member.Hybrid
				}
				if m.State != "left" && m.Role != string(want) {
					return false
				}
			}
			return true
		})
	}
}

// TestRolesChangeUnderLoad: nodes change roles again and again while requests run, and
// each request is answered whole.
func TestRolesChangeUnderLoad(t *testing.T) {
	need.Long(t)
	household.Run(t, func(t *testing.T, h *household.House) {
		plans := &fixedPlans{}
		nodes := h.StartCluster(4, planned(h, plans, ""))
		want := map[string]string{}
		for i := range 4 {
			q := fmt.Sprintf("question %d", i)
			want[q] = read(t, openChat(t, t.Context(), nodes[0], q, `,"max_tokens":120`), nil).text
		}
		ctx, stop := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		var mu sync.Mutex
		answers := 0
		for c := range 8 {
			wg.Go(func() {
				for i := c; ctx.Err() == nil; i++ {
					q := fmt.Sprintf("question %d", i%4)
					got := read(t, openChat(t, t.Context(), nodes[i%4], q, `,"max_tokens":120`), nil)
					if got.text != want[q] || got.completion != 120 {
						t.Errorf("%s: %d tokens, %q; want %q", q, got.completion, got.text, want[q])
					}
					mu.Lock()
					answers++
					mu.Unlock()
				}
			})
		}
		for _, roles := range []map[string]member.Role{
			{"n1": member.Prefill, "n2": member.Decode, "n3": member.Decode, "n4": member.Decode},
			{"n1": member.Decode, "n2": member.Prefill, "n3": member.Prefill, "n4": member.Decode},
			{},
			{"n4": member.Prefill, "n1": member.Decode},
			{},
		} {
			plans.want(roles)
			haveRoles(t, nodes, roles)
		}
		stop()
		wg.Wait()
		if answers < 16 {
			t.Errorf("%d answers: the test shows little", answers)
		}
		status, page := nodes[0].Get("/metrics")
		if status != 200 || !strings.Contains(page, "tandem_role_changes_total") || !strings.Contains(page, "tandem_estimate_error_seconds_count") {
			t.Errorf("metrics: %d", status)
		}
		nodes[0].Until("the leader's planner has told", func(s node.Status) bool {
			return len(s.Planner.History) >= 4 && s.Planner.Mode == "auto" && s.Planner.Reason == "the test says so" && s.Planner.Says != nil
		})
		estimates := 0
		for _, n := range nodes {
			estimates += n.Status(context.Background()).(node.Status).Planner.Estimator.Requests
			n.AtRest()
		}
		if estimates < answers/2 {
			t.Errorf("%d estimates of %d answers", estimates, answers)
		}
	})
}

// planSpeed is how much faster time passes for a hurried planner than for the machine.
const planSpeed = 50

// hurried is a planner for which time passes faster. What comes in a second of the
// machine is as much as comes in a second for it.
func hurried() func(scheduler.PlanInput) scheduler.Verdict {
	var p *scheduler.Planner
	return func(in scheduler.PlanInput) scheduler.Verdict {
		in.Now = in.Now * planSpeed
		if p == nil {
			p = scheduler.NewPlanner(in.Now)
		}
		l := &in.Load
		for _, sum := range []*float64{&l.Requests, &l.PromptTokens, &l.CachedTokens, &l.AnswerTokens, &l.TTFTMs, &l.TTFTs, &l.ITLMs, &l.ITLs} {
			*sum *= planSpeed
		}
		return p.Step(in)
	}
}

// asked is a question and what came.
type asked struct{ question, text string }

// TestPlannerSplitsNodes: long prompts come to nodes that compute fast and to nodes that
// write fast, and the real planner gives each its part; when nobody asks any more, all are hybrid again. Each
// answer is whole, and the one that a quiet node gives.
func TestPlannerSplitsNodes(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		// 10,000 prompt tokens a second and 20 ms a token, beside 1,000 and 8 ms.
		strong, quick := enginetest.Options{StepTime: 20 * time.Millisecond, TokenTime: 100 * time.Microsecond}, enginetest.Options{StepTime: 8 * time.Millisecond, TokenTime: time.Millisecond}
		// The default intervals add up to a quarter of an hour, which costs too much CPU time.
		spec := func(o enginetest.Options) household.Spec {
			s := tinySpec(h, o, "")
			s.Configure = func(c *node.Config) { c.PlanStep, c.PlanEvery = hurried(), scheduler.PlanEvery/planSpeed }
			return s
		}
		nodes := startMachines(h, spec(strong), spec(quick), spec(strong), spec(quick))
		for _, n := range nodes {
			n.Until("the model is measured", func(s node.Status) bool { return len(s.Models) == 1 && s.Models[0].Rates.Measured != nil })
		}
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		var wg sync.WaitGroup
		var mu sync.Mutex
		var answers []asked
		for c := range 6 {
			wg.Go(func() {
				for i := 0; ctx.Err() == nil; i++ {
					q := fmt.Sprintf("%d.%d ", c, i) + strings.Repeat(fmt.Sprintf("line %d of client %d. ", i, c), 70)
					got := read(t, openChat(t, t.Context(), nodes[(c+i)%4], q, `,"max_tokens":150`), nil)
					if got.completion != 150 {
						t.Errorf("%d tokens", got.completion)
					}
					mu.Lock()
					answers = append(answers, asked{q, got.text})
					mu.Unlock()
				}
			})
		}
		roles := func(s node.Status) map[string]int {
			count := map[string]int{}
			for _, m := range s.Cluster.Members {
				count[m.Role]++
			}
			return count
		}
		nodes[0].Until("the planner has split the nodes", func(s node.Status) bool {
			count := roles(s)
			return count["prefill"] > 0 && count["decode"] > 0
		})
		count := func() int {
			mu.Lock()
			defer mu.Unlock()
			return len(answers)
		}
		split := count()
		nodes[0].Until("requests went on", func(node.Status) bool { return count() > split+40 })
		stop()
		wg.Wait()
		nodes[0].Until("all are hybrid again", func(s node.Status) bool { return roles(s)["hybrid"] == 4 })
		s := nodes[0].Status(context.Background()).(node.Status)
		for _, c := range s.Planner.History {
			t.Logf("plan %d: %s", c.Epoch, c.Reason)
		}
		quiet := startReference(h)
		for _, a := range answers {
			if want := read(t, openChat(t, t.Context(), quiet, a.question, `,"max_tokens":150`), nil).text; a.text != want {
				t.Errorf("%.20q: %q, want %q", a.question, a.text, want)
			}
		}
		for _, n := range nodes {
			n.AtRest()
		}
	})
}

// TestPlanOutlivesLeader: the leader goes in mid-plan; the plan holds, the next leader
// goes on, and without a majority what was planned last holds.
func TestPlanOutlivesLeader(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		plans := &fixedPlans{}
		nodes := h.StartCluster(4, planned(h, plans, ""))
		roles := map[string]member.Role{"n1": member.Prefill, "n2": member.Decode, "n3": member.Prefill, "n4": member.Decode}
		plans.want(roles)
		nodes[0].Until("a plan is agreed on", func(s node.Status) bool { return s.Planner.Epoch > 0 })
		byID := map[string]*household.Machine{}
		for _, n := range nodes {
			byID[n.ID()] = n
		}
		var leader *household.Machine
		nodes[0].Until("somebody leads", func(s node.Status) bool {
			leader = byID[s.Cluster.Leader]
			return leader != nil
		})
		var left []*household.Machine
		for _, n := range nodes {
			if n != leader {
				left = append(left, n)
			}
		}
		leader.Shutdown()
		haveRoles(t, left, roles)
		left[0].Until("another one leads", func(s node.Status) bool {
			return s.Cluster.Quorum && s.Cluster.Leader != leader.ID()
		})
		next := map[string]member.Role{left[0].Name: member.Decode, left[1].Name: member.Prefill, left[2].Name: member.Decode}
		plans.want(next)
		haveRoles(t, left, next)
		// A node that comes to be alone answers everything: nobody is left for the other part.
		left[1].Shutdown()
		haveRoles(t, []*household.Machine{left[0], left[2]}, map[string]member.Role{left[1].Name: member.Prefill})
		if _, head := ask(t, left[0], chat("who are you", `,"max_tokens":10`), 200); head.Get("X-Tandem-Node") == "" {
			t.Errorf("headers %v", head)
		}
	})
}

// TestPlanWithoutLeader: without a majority there is no leader, and what was planned last
// holds, until a node has nobody left for the other part.
func TestPlanWithoutLeader(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		plans := &fixedPlans{}
		nodes := h.StartCluster(3, planned(h, plans, ""))
		roles := map[string]member.Role{"n1": member.Prefill, "n2": member.Decode, "n3": member.Decode}
		plans.want(roles)
		haveRoles(t, nodes, roles)
		for _, n := range nodes[1:] {
			if err := n.StopAgreeing(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		nodes[0].Until("there is no leader", func(s node.Status) bool { return !s.Cluster.Quorum })
		plans.want(nil)
		began := time.Now()
		nodes[0].Until("it was looked at often", func(s node.Status) bool {
			if s.Node.Role != string(member.Prefill) || s.Planner.Taking != "" {
				t.Fatalf("without a leader the role is %s, then %q: %s", s.Node.Role, s.Planner.Taking, s.Planner.RoleWhy)
			}
			return time.Since(began) > 4*scheduler.PlanEvery
		})
		for _, n := range nodes {
			ask(t, n, chat("who are you", `,"max_tokens":10`), 200)
		}
		nodes[1].Shutdown()
		nodes[2].Shutdown()
		nodes[0].Until("it is hybrid again", func(s node.Status) bool { return s.Node.Role == string(member.Hybrid) })
		if _, head := ask(t, nodes[0], chat("who are you", `,"max_tokens":10`), 200); head.Get("X-Tandem-Node") != "n1" {
			t.Errorf("headers %v", head)
		}
	})
}

// TestRoleOfItsOwner: --role holds against every plan, and advice changes nothing.
func TestRoleOfItsOwner(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		plans := &fixedPlans{}
		nodes := startMachines(h, planned(h, plans, "--role decode"), planned(h, plans, ""), planned(h, plans, ""))
		plans.want(map[string]member.Role{"n1": member.Prefill, "n2": member.Prefill, "n3": member.Decode})
		haveRoles(t, nodes, map[string]member.Role{"n1": member.Decode, "n2": member.Prefill, "n3": member.Decode})
		nodes[1].Until("the setting is made", func(node.Status) bool {
			status, _, _ := nodes[1].Post("/admin/cluster/settings", `{"name":"planner","value":"advise"}`)
			return status == 200
		})
		haveRoles(t, nodes, map[string]member.Role{"n1": member.Decode})
		nodes[2].Until("the advice is told", func(s node.Status) bool {
			return s.Planner.Mode == "advise" && s.Planner.Says != nil && s.Planner.Says.Mode == "advise"
		})
	})
}
