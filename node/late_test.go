package node_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/node/engine/enginetest"
)

const lateKeys = "--api-key me:high=key-of-the-owner-1 --api-key batch=key-of-the-batch-1"

// pending is a streamed chat in the background.
type pending struct {
	done         chan struct{}
	cancel       context.CancelFunc
	status       int
	node, reason string
	first        time.Time // of its first text
	ttft         time.Duration
	complete     bool
}

// sendChat begins a chat with the key of lateKeys for "owner" or "batch", and lets it arrive.
func sendChat(t *testing.T, m *household.Machine, key, model, content string, maxTokens int) *pending {
	ctx, cancel := context.WithCancel(t.Context())
	p := &pending{done: make(chan struct{}), cancel: cancel}
	body := chatWith(model, content, fmt.Sprintf(`,"stream":true,"ignore_eos":true,"max_tokens":%d`, maxTokens))
	req, _ := http.NewRequestWithContext(ctx, http.MethodPost, m.URL+"/v1/chat/completions", strings.NewReader(body))
	req.Header.Set("Authorization", "Bearer key-of-the-"+key+"-1")
	go func() {
		defer close(p.done)
		began := time.Now()
		resp, err := m.Client.Do(req)
		if err != nil {
			return
		}
		defer resp.Body.Close()
		for lines := bufio.NewScanner(resp.Body); lines.Scan(); {
			hasText := strings.Contains(lines.Text(), `"content":"`) && !strings.Contains(lines.Text(), `"content":""`)
			if hasText && p.first.IsZero() {
				p.first, p.ttft = time.Now(), time.Since(began)
			}
			p.complete = p.complete || lines.Text() == "data: [DONE]"
		}
		_, _ = io.Copy(io.Discard, resp.Body)
		p.status = resp.StatusCode
		p.node = resp.Header.Get("X-Tandem-Node") + resp.Trailer.Get("X-Tandem-Node")
		p.reason = resp.Header.Get("X-Tandem-Reason") + resp.Trailer.Get("X-Tandem-Reason")
	}()
	time.Sleep(10 * time.Millisecond)
	return p
}

func (p *pending) wait(t *testing.T) *pending {
	t.Helper()
	<-p.done
	if !p.complete || p.first.IsZero() {
		t.Fatalf("a response is incomplete: status %d from %q", p.status, p.node)
	}
	return p
}

// twoBusyNodes has one slot on each node. That of n1 is taken for a minute, and that of n2 for 4 s.
// Requests for the model that enter at n3 cannot tell which is which.
func twoBusyNodes(t *testing.T, h *household.House, flags string) (nodes []*household.Machine, long *pending) {
	flags += " --parallel 1 --ctx 8192 --planner off " + lateKeys
	nodes = startMachines(h, tinySpec(h, enginetest.Options{}, flags), tinySpec(h, enginetest.Options{}, flags))
	time.Sleep(time.Minute) // for the self-benchmarks
	long = sendChat(t, nodes[0], "batch", "tiny", "a long story", 3000)
	time.Sleep(time.Second)
	sendChat(t, nodes[1], "batch", "tiny", "a short one", 250)
	time.Sleep(time.Second)
	return nodes, long
}

func TestQueuedRequestTakesTheFirstFreeSlot(t *testing.T) {
	household.RunAlways(t, func(t *testing.T, h *household.House) {
		nodes, long := twoBusyNodes(t, h, "")
		queued := sendChat(t, nodes[0], "batch", "tiny", "what now?", 5).wait(t)
		if queued.node != "n2" || queued.ttft > 5*time.Second || !strings.Contains(queued.reason, "in the queue of n1") {
			t.Errorf("after %v: %s", queued.ttft, queued.reason)
		}
		if long.wait(t).node != "n1" {
			t.Errorf("the long one ran on %s", long.node)
		}
		for _, n := range nodes {
			n.AtRest()
		}
	})
}

// The entry node is not the one with the queue, and more requests wait than slots become free.
func TestQueuedRequestsOfAPeerMove(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		nodes, long := twoBusyNodes(t, h, "")
		var queued []*pending
		for i := range 6 {
			queued = append(queued, sendChat(t, nodes[1], "batch", "tiny", fmt.Sprint("question ", i), 50))
		}
		leaves := sendChat(t, nodes[1], "batch", "tiny", "never mind", 50)
		time.Sleep(time.Second)
		leaves.cancel()
		moved := 0
		for _, p := range queued {
			if p.wait(t).node != "n2" || p.ttft > 15*time.Second {
				t.Errorf("after %v: %s", p.ttft, p.reason)
			}
			moved += strings.Count(p.reason, "in the queue of n1")
		}
		if moved == 0 {
			t.Error("no request was queued on n1")
		}
		long.wait(t)
		for _, n := range nodes {
			n.AtRest()
		}
	})
}

func TestPresetsDoNotMoveRequests(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		nodes, long := twoBusyNodes(t, h, "")
		if status, data := nodes[0].PostAs("key-of-the-owner-1", "/admin/cluster/settings", `{"name":"preset","value":"round-robin"}`); status != 200 {
			t.Fatal(status, data)
		}
		a, b := sendChat(t, nodes[0], "batch", "tiny", "one", 5), sendChat(t, nodes[0], "batch", "tiny", "two", 5)
		if a.wait(t).node == b.wait(t).node {
			t.Errorf("both ran on %s", a.node)
		}
		long.wait(t)
	})
}

// Without transfers, a conversation waits a little for its KV rather than compute it again.
func TestQueuedRequestWaitsForItsCache(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		slow := enginetest.Options{StepTime: 20 * time.Millisecond, TokenTime: 5 * time.Millisecond}
		flags := "--parallel 1 --ctx 8192 --planner off " + lateKeys
		specs := []household.Spec{tinySpec(h, slow, flags), tinySpec(h, slow, flags+" --kv-ram 0")}
		nodes := startMachines(h, specs...)
		time.Sleep(2 * time.Minute)
		document := strings.Repeat("a long document. ", 300)
		home := sendChat(t, nodes[0], "batch", "tiny", document, 5).wait(t)
		for i := range 20 { // so that a slot is expected to be free soon
			sendChat(t, nodes[0], "batch", "tiny", fmt.Sprint(document, i), 5).wait(t)
		}
		busy := sendChat(t, nodes[0], "batch", "tiny", document+"And?", 150)
		next := sendChat(t, nodes[0], "batch", "tiny", document+"Why?", 5).wait(t)
		if home.node != "n1" || busy.wait(t).node != "n1" || next.node != "n1" || next.ttft > home.ttft/2 {
			t.Errorf("after %v, and %v at first: %s", next.ttft, home.ttft, next.reason)
		}
	})
}
