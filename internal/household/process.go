package household

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	syspower "tandem/internal/platform/power"
	"tandem/internal/program"
	"tandem/internal/sockets/memnet"
	"tandem/node"
	"tandem/node/engine/enginetest"
	"tandem/node/nodetest"
)

// baseFlags are where every node departs from the defaults, apart from its name, directory and
// addresses. Spec.Flags overrides them.
var baseFlags = map[string][]string{
	// The nodes stand for separate machines, but would find out that they share one.
	"kv-shared": {"off"},
	// A node faults all of this memory in at its start, and the automatic size is at least 256 MiB.
	// A token of the fake engine has 32 bytes of KV, so this holds 131,072.
	"kv-ram": {"4MiB"},
	// Config.Suspend runs in its place. Windows has no default, and would refuse --sleep-after.
	"sleep-command": {cmp.Or(syspower.SuspendCommand, "suspend")},
}

const (
	// probeSize replaces the 8 MiB with which links are measured, which would take most of the CPU time.
	probeSize = 128 << 10

	defaultMemory = 16 << 30
	freeDisk      = 8 << 30
	exitLimit     = 90 * time.Second // after which systemd kills a service
)

// process is one run of a node.
type process struct {
	machine *Machine
	start   program.Start
	node    *nodetest.Node
	sockets *memnet.Process
	killed  atomic.Bool
	ended   sync.Once
	gpu     gpuMemory

	mu      sync.Mutex
	engines []*enginetest.Backend
}

func (p *process) config() node.Config {
	m, t := p.machine, p.machine.house.t
	t.Helper()
	c, _, err := node.LoadConfig(node.Sources{Flags: m.flags(), Auto: true})
	if err != nil {
		t.Fatal(err)
	}
	c.Network, c.Downloads, c.ProbeSize = p.sockets, m.house.registry.transport(p.sockets), probeSize
	c.LoadBackend, c.LoadExperts, c.OpenReader, c.Devices = p.load, p.loadExperts, p.openReader, p.devices
	c.Suspend, c.WakePeer, c.LogOutput = p.sleep, p.wakePeer, logWriter{p}
	c.ShowJoinCode = m.showCode
	c.HostMemory = func() int64 { return cmp.Or(m.Spec.Memory, defaultMemory) }
	c.WallClock = func() time.Time { return time.Now().Add(m.now().clockOffset) }
	c.FreeDisk = func(string) (int64, error) {
		if s := m.now(); s.diskFull || s.diskExhausted {
			return 0, nil
		}
		return freeDisk, nil
	}
	if m.Spec.Version != "" {
		c.Program = runningProgram{m.Spec.Version, p.start, p.sockets}
	}
	if m.Spec.Configure != nil {
		m.Spec.Configure(&c)
	}
	// With any other address a node would use mDNS and wake-on-LAN, on the real network.
	staysOnLoopback := strings.HasPrefix(c.Gossip, "127.") && (c.Advertise == "" || strings.HasPrefix(c.Advertise, "127."))
	if !staysOnLoopback || slices.Contains(c.Join, "auto") {
		t.Fatalf("%s has --gossip %q, --advertise %q and --join %q; use addresses in 127.0.0.0/8", m.Spec.Name, c.Gossip, c.Advertise, c.Join)
	}
	return c
}

func (m *Machine) flags() map[string][]string {
	m.house.t.Helper()
	flags := map[string][]string{
		"name": {m.Spec.Name}, "data-dir": {m.dataDir},
		"listen": {m.address(9494)}, "gossip": {m.address(9495)},
	}
	if _, err := os.Stat(filepath.Join(m.dataDir, "node-id")); err != nil {
		m.house.mu.Lock()
		m.secret = m.house.secret
		m.house.mu.Unlock()
	}
	if !m.Spec.NoSecret {
		flags["secret"] = []string{m.secret}
	}
	all := m.house.Machines()
	for _, earlier := range all[:slices.Index(all, m)] {
		if !m.Spec.Alone && !earlier.Spec.Alone {
			flags["join"] = append(flags["join"], earlier.address(9495))
		}
	}
	for name, values := range baseFlags {
		flags[name] = values
	}
	given := map[string][]string{}
	for pair := range slices.Chunk(strings.Fields(m.Spec.Flags), 2) {
		name, isFlag := strings.CutPrefix(pair[0], "--")
		known := slices.ContainsFunc(node.Flags(), func(f node.Flag) bool { return f.Name == name })
		if !isFlag || !known || len(pair) < 2 {
			m.house.t.Fatalf("Spec.Flags has %q, want a flag of the node and its value", pair)
		}
		given[name] = append(given[name], pair[1])
		flags[name] = given[name]
	}
	return flags
}

// end stops the process, and reports what went wrong in it.
func (p *process) end() {
	p.ended.Do(func() {
		t, name := p.machine.house.t, p.machine.Spec.Name
		p.node.Stop()
		select {
		case <-p.node.Closed():
		case <-time.After(exitLimit):
			t.Errorf("%s has not exited %v after it was told to stop", name, exitLimit)
			return
		}
		if err := p.node.Wait(); err != nil && !p.killed.Load() && !errors.Is(err, program.ErrRestart) && !isAdmitted(err) {
			t.Errorf("%s exited with: %v", name, err)
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		for _, b := range p.engines {
			if err := b.Faults(); err != nil {
				t.Errorf("an engine of %s: %v", name, err)
			}
		}
	})
}
