package household

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"time"

	"tandem/internal/program"
	"tandem/internal/sockets"
	"tandem/internal/sockets/memnet"
	"tandem/node"
	"tandem/node/engine"
	"tandem/node/engine/enginetest"
	"tandem/node/nodetest"
)

// Gigabit is the link of a machine whose Spec names none.
var Gigabit = memnet.Link{BitsPerSecond: 1e9, Latency: 100 * time.Microsecond}

// Spec describes a machine.
type Spec struct {
	Name string // "": n1, n2, ...
	// Flags are as on the command line, such as "--planner off --ctx 1024". Each has one value,
	// without spaces. Without --model, a node starts with the built-in model.
	Flags string
	// Alone leaves out --join. Otherwise a machine joins those that were added before it.
	Alone bool
	// NoSecret leaves out --secret, so that a new machine shows a code.
	NoSecret bool
	// Version is that of a program which upgrades can replace. Without it, the node skips all orders.
	Version string

	Memory int64       // bytes for models and the prefix cache; 0: 16 GiB
	GPU    int64       // bytes of a GPU; 0: none
	Link   memnet.Link // zero: Gigabit
	// Cards are further GPUs, with the speeds that a node would measure.
	Cards []engine.Device
	// Engine is the fake engine on the CPU. If it has neither StepTime nor TokenTime, it decodes
	// about 50 and prefills about 2,000 tokens/s. Layers on the GPU are GPUSpeedup times as fast.
	Engine enginetest.Options
	// TuneEngine changes Engine for one load. It may be nil.
	TuneEngine func(engine.LoadOptions, *enginetest.Options)
	LoadTime   time.Duration // of a model; 0: one second

	// Configure changes the configuration before each start. It may be nil.
	Configure func(*node.Config)
	// OnLog gets each line of the node's log, and must not wait. It may be nil.
	OnLog func(line string)
}

// Machine is a computer with a node.
type Machine struct {
	// Node is the current process, or the last one.
	*nodetest.Node
	// Spec may be changed while the node is stopped.
	Spec Spec
	// URL and Client reach the API from the machine itself. They outlast restarts.
	URL    string
	Client *http.Client

	house     *House
	host      *memnet.Host
	dataDir   string
	secret    string     // as of the first start with that directory
	processes []*process // the last one is the current one

	wrongKV wrongKV

	mu    sync.Mutex
	state machineState
	loads []Load
	code  string // the last one that its node has shown
}

// machineState is the hardware, which the hooks of a node read.
type machineState struct {
	running       bool
	powerless     bool
	frozen        bool
	diskFull      bool
	diskExhausted bool
	gpuTaken      int64 // by other programs
	link          memnet.Link
	cables        []*cableEnd
	clockOffset   time.Duration
	power         power
	changed       time.Time
}

// Add adds a machine that is switched off.
func (h *House) Add(spec Spec) *Machine {
	spec.Name = cmp.Or(spec.Name, fmt.Sprint("n", len(h.Machines())+1))
	m := &Machine{Spec: spec, house: h, host: h.NewHost(), dataDir: h.newDir(spec.Name)}
	m.URL = "http://" + m.address(9494)
	m.Client = &http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: sockets.DialContext(m.host.NewProcess(), &net.Dialer{})}}
	m.change(func(s *machineState) { s.link, s.powerless = cmp.Or(spec.Link, Gigabit), true })
	h.mu.Lock()
	defer h.mu.Unlock()
	h.machines = append(h.machines, m)
	return m
}

func (m *Machine) address(port uint16) string {
	return netip.AddrPortFrom(m.host.Addr(), port).String()
}

// change alters the hardware, and tells the network.
func (m *Machine) change(do func(*machineState)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	do(&m.state)
	m.state.changed = time.Now()
	m.applyLocked()
}

func (m *Machine) applyLocked() {
	asleep := m.state.power.asleep()
	powered := func(link memnet.Link) memnet.Link {
		link.Unplugged = link.Unplugged || m.state.powerless || asleep
		return link
	}
	m.host.SetLink(powered(m.state.link))
	for _, end := range m.state.cables {
		end.nic.SetLink(powered(end.link))
	}
	m.host.SetFrozen(m.state.frozen || asleep)
}

func (m *Machine) now() machineState {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.state
}

// DataDir is the data directory. Kill and CutPower move it.
func (m *Machine) DataDir() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.dataDir
}

func (m *Machine) moveDataDir(dir string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.dataDir = dir
}

// Running reports whether the node has a process, even a frozen or sleeping one.
func (m *Machine) Running() bool { return m.now().running }

// Start powers the machine on and starts its node. It returns when the ports are open.
func (m *Machine) Start() {
	m.house.t.Helper()
	m.start(program.ByOwner)
}

func (m *Machine) start(why program.Start) {
	m.house.t.Helper()
	if m.Running() {
		m.house.t.Fatalf("%s is running already", m.Spec.Name)
	}
	m.house.Notef("%s starts", m.Spec.Name)
	m.change(func(s *machineState) { s.running, s.powerless = true, false })
	p := &process{machine: m, start: why, sockets: m.host.NewProcess()}
	p.node = nodetest.Launch(m.house.t, p.config())
	m.processes, m.Node = append(m.processes, p), p.node
}

// AwaitReady waits until the default model can answer.
func (m *Machine) AwaitReady() {
	m.house.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), nodetest.Patience)
	defer cancel()
	if err := m.WaitReady(ctx); err != nil {
		m.house.t.Fatalf("%s is not ready: %v", m.Spec.Name, err)
	}
}

// Shutdown stops the node as SIGTERM does, and waits until it has exited.
func (m *Machine) Shutdown() {
	m.house.Notef("%s shuts down", m.Spec.Name)
	m.current().end()
	m.change(func(s *machineState) { s.running = false })
}

// Restart is Shutdown, Start and AwaitReady.
func (m *Machine) Restart() {
	m.house.t.Helper()
	m.Shutdown()
	m.Start()
	m.AwaitReady()
}

// Erase empties the data directory of a stopped node, which then starts with a new id.
func (m *Machine) Erase() {
	m.house.Notef("%s is erased", m.Spec.Name)
	m.moveDataDir(m.house.newDir(m.Spec.Name))
}

func (m *Machine) current() *process { return m.processes[len(m.processes)-1] }

// Loads lists the loads that the machine's nodes have begun.
func (m *Machine) Loads() []Load {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.loads)
}

func (m *Machine) close() {
	m.change(func(s *machineState) { s.frozen = false })
	for _, p := range m.processes {
		p.end()
	}
}
