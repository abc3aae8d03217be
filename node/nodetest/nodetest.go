// Package nodetest runs whole nodes inside a test: built with the same node.New
// as the product, on loopback, with data folders of their own. What differs goes
// in through node.Config: a port of the system's choice and a fake engine whose
// answer depends on every KV row.
package nodetest

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"tandem/internal/sockets"
	"tandem/node"
	"tandem/node/engine"
	"tandem/node/engine/enginetest"
	"tandem/node/engine/llama"
	"tandem/node/models/gguf/gguftest"
)

// Model is the name of the model that every node of this package serves.
const Model = "tiny"

// Patience bounds every wait of a test. It is far longer than anything takes, so
// that only a hang reaches it, also on a busy machine.
const Patience = 60 * time.Second

// Node is a running node.
type Node struct {
	*node.Node
	URL  string
	Dir  string
	Name string

	model   string // that it serves
	t       testing.TB
	client  *http.Client
	stop    context.CancelFunc
	ended   chan error
	mu      sync.Mutex
	engines []*enginetest.Backend
}

// Start runs a node with a fake engine until the test ends. change, if it is not
// nil, alters the configuration.
func Start(t testing.TB, o enginetest.Options, change func(*node.Config)) *Node {
	t.Helper()
	n := &Node{Dir: t.TempDir()}
	c, template := Config(t, n.Dir), cmp.Or(o.ChatTemplate, gguftest.ChatML)
	c.LoadBackend = func(_ context.Context, lo llama.Options) (engine.Backend, error) {
		with := o
		with.Context, with.Sequences = lo.Context, lo.Sequences
		with.KVPool = lo.KVPool
		with.Unified = lo.Unified
		with.Pooled = lo.Embeddings
		with.ChatTemplate = template
		b := enginetest.New(with)
		n.mu.Lock()
		n.engines = append(n.engines, b)
		n.mu.Unlock()
		return b, nil
	}
	c.OpenReader = func(string) (node.VocabReader, error) { return reader{template}, nil }
	// An engine that takes no time would measure as faster than any restore of cached blocks.
	if o.StepTime == 0 && o.TokenTime == 0 {
		c.SelfBench = "off"
	}
	if change != nil {
		change(&c)
	}
	n.launch(t, c)
	t.Cleanup(n.Close)
	wait, cancel := context.WithTimeout(context.Background(), Patience)
	defer cancel()
	if err := n.WaitReady(wait); err != nil {
		t.Fatal(err)
	}
	return n
}

// HTTPClient returns a client on the node's network.
func (n *Node) HTTPClient() *http.Client { return n.client }

// Launch runs a node with exactly this configuration, and returns when its ports are open. The
// caller stops it.
func Launch(t testing.TB, c node.Config) *Node {
	t.Helper()
	n := &Node{}
	n.launch(t, c)
	return n
}

func (n *Node) launch(t testing.TB, c node.Config) {
	t.Helper()
	n.t, n.Name, n.ended, n.client = t, c.Name, make(chan error, 1), http.DefaultClient
	if c.Network != nil {
		n.client = &http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: sockets.DialContext(c.Network, &net.Dialer{})}}
	}
	if len(c.Models) > 0 {
		n.model = node.ModelName(c.Models[0])
	}
	built, err := node.New(c)
	if err != nil {
		t.Fatal(err)
	}
	n.Node = built
	ctx, stop := context.WithCancel(context.Background())
	n.stop = stop
	go func() { n.ended <- built.Run(ctx) }()
	select {
	case <-built.Listening():
	case err := <-n.ended:
		t.Fatal(err)
	}
	n.URL = "http://" + built.Addr()
}

// Config is the configuration of a test node: the defaults, a small model file, free ports, a
// context of 1,024 tokens and 16 MiB for the prefix cache. No feature is turned off.
func Config(t testing.TB, dir string) node.Config {
	t.Helper()
	model := filepath.Join(dir, Model+".gguf")
	if err := gguftest.Llama().WriteFile(model); err != nil {
		t.Fatal(err)
	}
	c, _, err := node.LoadConfig(node.Sources{Flags: map[string][]string{
		"data-dir": {filepath.Join(dir, "data")}, "listen": {"127.0.0.1:0"}, "gossip": {host(t) + ":0"}, "peer": {host(t) + ":0"},
		"model": {model}, "ctx": {"1024"}, "kv-ram": {"16MiB"}, "name": {"n1"}, "log-level": {"info"}}})
	if err != nil {
		t.Fatal(err)
	}
	c.LogOutput, c.ProbeSize = newTestLog(t), 128<<10
	return c
}

// host is a loopback address for one test. Nodes keep dialling lost peers, and would merge with
// the cluster of a parallel test that was given the same port.
func host(t testing.TB) string {
	sum := sha256.Sum256(fmt.Append(nil, os.Getpid(), t.Name()))
	address := fmt.Sprintf("127.%d.%d.%d", 1+sum[0]%254, sum[1], 1+sum[2]%254)
	probe, err := net.Listen("tcp", address+":0")
	if err != nil { // macOS configures only 127.0.0.1
		return "127.0.0.1"
	}
	probe.Close()
	return address
}

// StartCluster runs nodes n1, n2, ... that have joined each other and know what the
// others have. change, if it is not nil, alters the configuration of the node with a
// number, from 0 on.
func StartCluster(t testing.TB, nodes int, o enginetest.Options, change func(i int, c *node.Config)) []*Node {
	t.Helper()
	return StartUnlike(t, slices.Repeat([]enginetest.Options{o}, nodes), change)
}

// StartUnlike is StartCluster with an engine of its own for each node.
func StartUnlike(t testing.TB, engines []enginetest.Options, change func(i int, c *node.Config)) []*Node {
	t.Helper()
	var all []*Node
	for i, o := range engines {
		all = append(all, Start(t, o, func(c *node.Config) {
			c.Name, c.Secret = fmt.Sprintf("n%d", i+1), "the secret of the tests"
			if i > 0 {
				c.Join = []string{all[0].GossipAddr()}
			}
			if change != nil {
				change(i, c)
			}
		}))
	}
	for _, n := range all {
		n.Until("it knows all nodes", func(s node.Status) bool {
			same, known := 0, 0
			for _, o := range all {
				if o != n && o.model == n.model {
					same++
				}
			}
			if n.Holders(n.model) < same {
				return false // files are the same only if their digests are known
			}
			for _, m := range s.Cluster.Members {
				if m.State == "ready" && len(m.Models) > 1 {
					known++
				}
			}
			return known == len(all) && s.Cluster.Quorum && len(s.Cluster.Voters) == min((len(all)-1)|1, 5)
		})
	}
	return all
}

// reader is the vocabulary of the fake engine.
type reader struct{ template string }

func (reader) Vocab() engine.Vocab    { return enginetest.Vocab{} }
func (r reader) ChatTemplate() string { return r.template }
func (reader) ContextTrain() int      { return 0 }
func (reader) Pooled() bool           { return false }
func (reader) Close()                 {}

// Stop tells the node to end, as SIGTERM does, and returns at once.
func (n *Node) Stop() { n.stop() }

// Wait waits until Run has returned.
func (n *Node) Wait() error {
	select {
	case err := <-n.ended:
		n.ended <- err
		return err
	case <-time.After(Patience):
		n.t.Error("the node did not end")
		return context.DeadlineExceeded
	}
}

// Close ends the node and reports what its engines saw go wrong.
func (n *Node) Close() {
	n.stop()
	if err := n.Wait(); err != nil {
		n.t.Errorf("run: %v", err)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, b := range n.engines {
		if err := b.Faults(); err != nil {
			n.t.Errorf("engine: %v", err)
		}
	}
}

// Post sends a JSON body and returns status, head and body of the answer.
func (n *Node) Post(path, body string) (int, http.Header, string) {
	n.t.Helper()
	return n.do(http.MethodPost, path, "", body)
}

// PostAs is Post with an API key.
func (n *Node) PostAs(key, path, body string) (int, string) {
	n.t.Helper()
	status, _, data := n.do(http.MethodPost, path, key, body)
	return status, data
}

// Get fetches a page.
func (n *Node) Get(path string) (int, string) {
	n.t.Helper()
	status, _, data := n.do(http.MethodGet, path, "", "")
	return status, data
}

// Delete is Post for a route that deletes.
func (n *Node) Delete(path, body string) (int, string) {
	n.t.Helper()
	status, _, data := n.do(http.MethodDelete, path, "", body)
	return status, data
}

func (n *Node) do(method, path, key, body string) (int, http.Header, string) {
	n.t.Helper()
	req, err := http.NewRequest(method, n.URL+path, strings.NewReader(body))
	if err != nil {
		n.t.Fatal(err)
	}
	if body != "" {
		req.Header.Set("Content-Type", "application/json")
	}
	if key != "" {
		req.Header.Set("Authorization", "Bearer "+key)
	}
	resp, err := n.client.Do(req)
	if err != nil {
		n.t.Fatal(err)
	}
	defer resp.Body.Close()
	data, err := io.ReadAll(resp.Body)
	if err != nil {
		n.t.Fatal(err)
	}
	return resp.StatusCode, resp.Header, string(data)
}

// Until waits for a condition on the node's status.
func (n *Node) Until(what string, holds func(node.Status) bool) {
	n.t.Helper()
	deadline := time.Now().Add(Patience)
	for pause := time.Millisecond; !holds(n.Status(context.Background()).(node.Status)); pause = min(2*pause, 20*time.Millisecond) {
		if time.Now().After(deadline) {
			n.t.Fatalf("waited %v for: %s; status %+v", Patience, what, n.Status(context.Background()))
		}
		<-time.After(pause)
	}
}

// AtRest waits until no request holds anything.
func (n *Node) AtRest() {
	n.t.Helper()
	n.Until("no request holds anything", func(s node.Status) bool {
		return s.Requests.Running == 0 && s.Requests.Queued == 0 && s.OpenStreams == 0 && s.KV.BlocksHeld == 0 && s.Reservations == 0
	})
}

// testLog keeps the end of a node's log, which is shown if the test fails.
type testLog struct {
	mu   sync.Mutex
	kept []byte
}

const logKept = 1 << 20

func newTestLog(t testing.TB) *testLog {
	l := &testLog{}
	t.Cleanup(func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		if t.Failed() && len(l.kept) > 0 {
			t.Logf("the log of a node:\n%s", l.kept)
		}
	})
	return l
}

func (l *testLog) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.kept) > logKept {
		l.kept = l.kept[len(l.kept)/2:]
	}
	l.kept = append(l.kept, b...)
	return len(b), nil
}
