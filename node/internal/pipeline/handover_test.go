package pipeline_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/models/gguf/gguftest"
	"tandem/scheduler"
)

func TestDrainFinishesStreamsAndMovesTheStage(t *testing.T) {
	inEachMode(t, func(t *testing.T, h house, model []byte, flags string) {
		nodes := machines(h, model, 3, flags)
		want := streamedText(story(t, nodes[0], 200).Body)
		running := story(t, nodes[0], 200)
		drained := remoteStage(nodes, running.Header.Get("X-Tandem-Stages"))
		post(t, drained, "/admin/cluster/drain", `{"on":true}`)
		if got := streamedText(running.Body); got != want || got == "" {
			t.Errorf("got %q, want %q", got, want)
		}
		nodes[0].Until("the pipeline is unloaded", noPipeline)
		next := complete(t, nodes[0], request("a", 1, "")).stages
		if !hasMode(next, flags) || strings.Contains(next, drained.Name) {
			t.Errorf("stages %q while %s drains", next, drained.Name)
		}
	})
}

// hasMode reports whether two stages are of the mode with which flags end.
func hasMode(stages, flags string) bool {
	mode := flags[strings.LastIndex(flags, " ")+1:]
	if mode == "pipeline" {
		return strings.Count(stages, "=") == 2
	}
	return strings.Count(stages, ";"+mode+"=") == 2
}

func TestAnArchitectureWithoutGroupsIsAPipeline(t *testing.T) {
	household.Run(t, func(t *testing.T, h house) {
		head := machines(h, gguftest.Files(gguftest.Family("qwen2", 2))[0], 2, "--stages 2 --stage-mode tensor")[0]
		if got := complete(t, head, request("a", 1, "")); got.stages == "" || strings.Contains(got.stages, "tensor") {
			t.Errorf("stages %q for an architecture without groups", got.stages)
		}
		head.Until("it says why", func(s node.Status) bool {
			return len(s.Pipelines) == 1 && strings.Contains(s.Pipelines[0].Reason, "--stage-mode tensor does not fit")
		})
	})
}

// Draining the head moves it while requests arrive at all nodes, whose views differ for a moment.
func TestRequestsFollowTheHead(t *testing.T) {
	household.RunAlways(t, func(t *testing.T, h house) {
		path := h.WriteModel("big", llama())
		nodes := machines(h, llama(), 3, "--stages 2", func(s *spec) {
			if s.Name != "n0" {
				s.Flags += " --model " + path
			}
		})
		for _, n := range nodes {
			n.Until("all have the model", func(node.Status) bool { return n.Holders("big") == len(nodes)-1 })
		}
		for _, drained := range nodes {
			var clients sync.WaitGroup
			for _, n := range nodes {
				clients.Go(func() {
					for range 4 {
						if status, _, data := n.Post("/v1/completions", request("a", 2, "")); status != http.StatusOK {
							t.Errorf("through %s while %s drains: %d %s", n.Name, drained.Name, status, data)
						}
					}
				})
			}
			post(t, drained, "/admin/cluster/drain", `{"on":true}`)
			clients.Wait()
			untilReady(nodes, len(nodes)-1) // or late gossip would show two nodes draining
			post(t, drained, "/admin/cluster/drain", `{"on":false}`)
			untilReady(nodes, len(nodes))
		}
	})
}

func untilReady(nodes []machine, want int) {
	for _, n := range nodes {
		n.Until(fmt.Sprint(want, " nodes are ready"), func(s node.Status) bool {
			ready := 0
			for _, m := range s.Cluster.Members {
				if m.State == "ready" {
					ready++
				}
			}
			return ready == want
		})
	}
}

// A drain would wait for the stream, which is far from its end.
func TestAPausedStageIsReplacedDuringAStream(t *testing.T) {
	for _, who := range []string{"a remote stage", "the head, which has the only file"} {
		t.Run(who, func(t *testing.T) {
			household.Run(t, func(t *testing.T, h house) {
				nodes := machines(h, llama(), 3, "--stages 2")
				running := story(t, nodes[0], 20000)
				var reader sync.WaitGroup
				defer reader.Wait()
				defer running.Body.Close()
				reader.Go(func() { streamedText(running.Body) })
				paused := nodes[0]
				if who == "a remote stage" {
					paused = remoteStage(nodes, running.Header.Get("X-Tandem-Stages"))
				}
				h.Notef("pausing %s; the stages are %s", paused.Name, running.Header.Get("X-Tandem-Stages"))
				post(t, paused, "/admin/cluster/pause", `{}`)
				nodes[0].Until("the stream continues without the paused node", func(s node.Status) bool {
					return len(s.Pipelines) == 1 && !strings.Contains(s.Pipelines[0].Header(), paused.Name) && s.Requests.Running == 1
				})
				paused.Until("it holds no memory", func(s node.Status) bool {
					m := s.Cluster.Members[slices.IndexFunc(s.Cluster.Members, func(m node.Member) bool { return m.ID == paused.ID() })]
					return m.State == "paused" && !slices.ContainsFunc(m.Memory.Residents, func(r scheduler.Occupant) bool { return r.HostBytes > 0 })
				})
			})
		})
	}
}

// The first pause hands the stream over to nodes that then pause too.
func TestPausingAllNodesLosesNoStream(t *testing.T) {
	inEachMode(t, func(t *testing.T, h house, model []byte, flags string) {
		nodes := machines(h, model, 3, flags)
		want := streamedText(story(t, nodes[0], 200).Body)
		for _, gap := range []time.Duration{300 * time.Millisecond, time.Second} {
			running := story(t, nodes[0], 200)
			first := remoteStage(nodes, running.Header.Get("X-Tandem-Stages"))
			post(t, first, "/admin/cluster/pause", `{}`)
			time.Sleep(gap)
			for _, n := range nodes {
				post(t, n, "/admin/cluster/pause", `{}`)
			}
			if got := streamedText(running.Body); got != want || got == "" {
				t.Errorf("with pauses %v apart: got %q, want %q", gap, got, want)
			}
			nodes[0].Until("the pipeline is unloaded", noPipeline)
			for _, n := range nodes {
				post(t, n, "/admin/cluster/pause", `{"on":false}`)
			}
			untilReady(nodes, len(nodes))
		}
	})
}
