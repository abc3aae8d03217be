package node_test

import (
	"context"
	"errors"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/engine"
	"tandem/node/engine/enginetest"
	"tandem/node/engine/llama"
	"tandem/node/nodetest"
)

// health asks a node whether it lives and whether it is ready, and checks that the answer
// says why not.
func health(t *testing.T, base string, ready int, why string) {
	t.Helper()
	for path, want := range map[string]int{"/healthz": 200, "/readyz": ready} {
		resp, err := http.Get(base + path)
		if err != nil {
			t.Fatal(err)
		}
		body := make([]byte, 1000)
		n, _ := resp.Body.Read(body)
		resp.Body.Close()
		if resp.StatusCode != want || path == "/readyz" && !strings.Contains(string(body[:n]), why) {
			t.Errorf("%s: %d %s, want %d with %q", path, resp.StatusCode, body[:n], want, why)
		}
	}
}

// launch runs a node without waiting until it is ready.
func launch(t *testing.T, c node.Config) *node.Node {
	t.Helper()
	n, err := node.New(c)
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- n.Run(ctx) }()
	t.Cleanup(func() {
		stop()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	<-n.Listening()
	return n
}

// TestReadyMeansThatRequestsAreAnswered: a node that loads, that has lost its model's file,
// or whose engine is stuck lives, and is not ready.
func TestReadyMeansThatRequestsAreAnswered(t *testing.T) {
	t.Parallel()
	t.Run("while loading", func(t *testing.T) {
		begun, load := make(chan struct{}), make(chan struct{})
		c := nodetest.Config(t, t.TempDir())
		c.APIKeys = []string{"not-needed-for-this"}
		c.LoadBackend = func(_ context.Context, o llama.Options) (engine.Backend, error) {
			close(begun)
			<-load
			return enginetest.New(enginetest.Options{Context: o.Context, Sequences: o.Sequences}), nil
		}
		n := launch(t, c)
		<-begun
		health(t, "http://"+n.Addr(), 503, "loading")
		close(load)
		if err := n.WaitReady(t.Context()); err != nil {
			t.Fatal(err)
		}
		health(t, "http://"+n.Addr(), 200, "")
	})
	t.Run("without the file", func(t *testing.T) {
		c := nodetest.Config(t, t.TempDir())
		if err := os.Remove(c.Models[0]); err != nil {
			t.Fatal(err)
		}
		n := launch(t, c)
		if err := n.WaitReady(t.Context()); err == nil {
			t.Error("it is ready")
		}
		_, missing := os.Stat(c.Models[0])
		health(t, "http://"+n.Addr(), 503, errors.Unwrap(missing).Error())
	})
	t.Run("with an engine that hangs", func(t *testing.T) {
		var stuck atomic.Bool
		free := make(chan struct{})
		n := nodetest.Start(t, enginetest.Options{FailDecode: func(int, *engine.Batch) error {
			if stuck.Load() {
				<-free
			}
			return nil
		}}, func(c *node.Config) {
			withoutSelfBench(c)
			c.StallTime = 20 * time.Millisecond
		})
		stuck.Store(true)
		answered := make(chan int, 1)
		go func() {
			resp, err := http.Post(n.URL+"/v1/chat/completions", "application/json", strings.NewReader(chat("hi", `,"max_tokens":4`)))
			if err != nil {
				answered <- 0
				return
			}
			resp.Body.Close()
			answered <- resp.StatusCode
		}()
		n.Until("it is not ready", func(s node.Status) bool { return !s.Node.Ready })
		health(t, n.URL, 503, "has made no progress")
		stuck.Store(false)
		close(free)
		if status := <-answered; status != 200 {
			t.Errorf("the request that waited was answered with %d", status)
		}
		n.Until("it is ready again", func(s node.Status) bool { return s.Node.Ready })
		health(t, n.URL, 200, "")
	})
}

// TestFullNodesAreNotBroken: a node at which too many wait for a place is asked again soon.
func TestFullNodesAreNotBroken(t *testing.T) {
	if node.Blamed(&engine.QueueFullError{Limit: 256}) {
		t.Error("a full node is taken for a broken one")
	}
	if !node.Blamed(errors.New("the file is damaged")) {
		t.Error("a node that cannot load its model is taken for a good one")
	}
}

// TestConnectionLostBeforeTheAnswer: when the only node that can answer loses the
// connection, and not its life, the client does not notice.
func TestConnectionLostBeforeTheAnswer(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		loading, goOn := make(chan struct{}, 1), make(chan struct{})
		var again atomic.Bool
		held := tinySpec(h, says("here I am"), "")
		held.Configure = func(c *node.Config) {
			load := c.LoadBackend
			c.LoadBackend = func(ctx context.Context, o llama.Options) (engine.Backend, error) {
				if again.Load() {
					loading <- struct{}{}
					<-goOn
				}
				return load(ctx, o)
			}
		}
		nodes := startMachines(h, tinySpec(h, held.Engine, ""), held)
		drain(t, nodes[0], nodes[1])
		again.Store(true)
		if status, _, data := nodes[1].Post("/api/generate", `{"model":"tiny","keep_alive":0}`); status != 200 {
			t.Fatalf("%d %s", status, data)
		}
		go func() {
			<-loading
			nodes[0].CutOff(nodes[1].ID())
			close(goOn)
		}()
		if a, head := ask(t, nodes[0], chat("hi", ""), 200); a.Choices[0].Message.Content != "here I am" || head.Get("X-Tandem-Node") != "n2" {
			t.Errorf("%+v of %s", a, head.Get("X-Tandem-Node"))
		}
	})
}
