package household

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"tandem/internal/sockets/memnet"
	"tandem/node"
	"tandem/node/models/gguf/gguftest"
	"tandem/node/nodetest"
)

// Secret is the cluster secret with which machines start.
const Secret = "the secret of the tests"

// House is a network with machines and a model registry.
type House struct {
	// Tiny is the path of a small model, whose name is nodetest.Model.
	Tiny string

	t        *testing.T
	dir      string
	net      memnet.Network
	registry *registry
	timeline *timeline

	mu        sync.Mutex
	machines  []*Machine
	upstreams []*Upstream
	hosts     int
	cables    int
	secret    string
}

func newHouse(t *testing.T, tl *timeline) *House {
	h := &House{secret: Secret, t: t, dir: t.TempDir(), timeline: tl}
	h.Tiny = h.WriteModel(nodetest.Model, gguftest.Llama().Bytes())
	h.registry = newRegistry(t, h.NewHost())
	return h
}

// NewHost connects a computer that runs no node, such as an upstream server. Its address is in
// 127.0.0.0/8, where nodes send neither mDNS nor wake-on-LAN packets.
func (h *House) NewHost() *memnet.Host {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.hosts++
	return h.net.AddHost(netip.AddrFrom4([4]byte{127, 0, 1, byte(h.hosts)}), Gigabit)
}

// WriteModel writes a file for --model, and returns its path.
func (h *House) WriteModel(name string, file []byte) string {
	h.t.Helper()
	path := filepath.Join(h.newDir("model"), name+".gguf")
	if err := os.WriteFile(path, file, 0o600); err != nil {
		h.t.Fatal(err)
	}
	return path
}

func (h *House) newDir(prefix string) string {
	h.t.Helper()
	dir, err := os.MkdirTemp(h.dir, prefix+"-")
	if err != nil {
		h.t.Fatal(err)
	}
	return dir
}

// Publish offers a file as the latest version of a name, which nodes can pull.
func (h *House) Publish(name string, file []byte) { h.registry.publish(name, file) }

// SetInternet sets the link to the registry. The links between machines stay as they are.
func (h *House) SetInternet(link memnet.Link) { h.registry.host.SetLink(link) }

// Downloads counts the requests for files that the registry has had.
func (h *House) Downloads() int {
	h.registry.mu.Lock()
	defer h.registry.mu.Unlock()
	return h.registry.downloads
}

// SetSecret replaces the secret of machines that start with an empty data directory.
func (h *House) SetSecret(secret string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.secret = secret
}

// Machines lists the machines in the order in which they were added.
func (h *House) Machines() []*Machine {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Clone(h.machines)
}

// Notef adds a line to the timeline.
func (h *House) Notef(format string, args ...any) { h.timeline.note(fmt.Sprintf(format, args...)) }

// Start adds a machine, starts its node and waits until its default model is ready.
func (h *House) Start(spec Spec) *Machine {
	h.t.Helper()
	m := h.Add(spec)
	m.Start()
	m.AwaitReady()
	return m
}

// StartCluster starts equal machines and waits until they have settled.
func (h *House) StartCluster(count int, spec Spec) []*Machine {
	h.t.Helper()
	var all []*Machine
	for range count {
		all = append(all, h.Start(spec))
	}
	h.Settle()
	return all
}

// Settle waits until all running machines see each other as ready, know each other's models and
// have quorum with the usual number of voters.
func (h *House) Settle() {
	h.t.Helper()
	running := slices.DeleteFunc(h.Machines(), func(m *Machine) bool { return !m.Running() || m.Spec.Alone })
	voters := min((len(running)-1)|1, 5) // odd
	for _, m := range running {
		m.Until("the cluster has formed", func(s node.Status) bool {
			ready := 0
			for _, other := range s.Cluster.Members {
				if other.State == "ready" && len(other.Models) > 0 {
					ready++
				}
			}
			return ready == len(running) && s.Cluster.Quorum && len(s.Cluster.Voters) >= voters
		})
	}
	const digestsAndLinks = 5 * time.Second // until files are hashed and links are measured
	<-time.After(digestsAndLinks)
}

// close stops all nodes together, whatever state their machines are in.
func (h *House) close() {
	h.Notef("the test has ended")
	var stopping sync.WaitGroup
	for _, m := range h.Machines() {
		stopping.Go(m.close)
	}
	stopping.Wait()
	for _, u := range h.upstreams {
		u.close()
	}
	h.registry.close()
}
