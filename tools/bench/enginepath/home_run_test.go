package enginepath

import (
	"cmp"
	"fmt"
	"hash/crc64"
	"net/http"
	"slices"
	"sync"
	"testing"
	"time"

	"tandem/internal/household"
)

// The nodes of a cluster route by the first two policies. The simple ones are applied by the client, to
// nodes that do not know each other. It uses only machines that are on and whose GPU holds the model,
// and begins nothing on one with a game while another has none.
const (
	byTandem   = "tandem"
	byDynamo   = "dynamo"
	sticky     = "sticky" // a new agent takes the machine with the fewest agents, and stays
	roundRobin = "round-robin"
	fastest    = "fastest"
)

var simplePolicies = []string{sticky, roundRobin, fastest}

// An event happens to a machine, some time after the work has begun.
type event struct {
	at      time.Duration
	machine int
	what    eventKind
}

const beforeWork = -10 * time.Second

type eventKind string

const (
	goesOff    eventKind = "goes off"
	comesOn    eventKind = "comes on"
	gameBegins eventKind = "a game begins"
	gameEnds   eventKind = "the game ends"
)

// outcome is the result of one run.
type outcome struct {
	seconds  float64 // from a person's first request to the end of their last response, on average
	requests []int   // by machine
}

// withDefaults completes a named home.
func (h home) withDefaults() *home {
	h.context = cmp.Or(h.context, modelContext)
	if h.models == nil {
		h.models = []*model{model27B}
	}
	return &h
}

// machinesFor lists the machines whose GPU holds a model, the fastest first, or else the one that holds most.
func (h *home) machinesFor(m *model) (all []int) {
	largest := 0
	for i, spec := range h.machines {
		if spec.device.holds(m) {
			all = append(all, i)
		}
		if spec.device.memory > h.machines[largest].device.memory {
			largest = i
		}
	}
	if all == nil {
		return []int{largest}
	}
	return all
}

// usedBy lists the machines to which a policy may send a model's requests.
func (h *home) usedBy(policy string, m *model) []int {
	if policy == fastest && len(h.events) == 0 {
		return h.machinesFor(m)[:1]
	}
	return h.machinesFor(m)
}

// hasChoice reports whether the simple policies can differ.
func (h *home) hasChoice() bool {
	return slices.ContainsFunc(h.models, func(m *model) bool { return len(h.machinesFor(m)) > 1 })
}

// run plays the work of some people under a policy.
func (h home) run(t *testing.T, people []agent, policy string) (o outcome) {
	full := h.withDefaults()
	storeModels(t, full.models)
	household.RunAlways(t, func(t *testing.T, house *household.House) {
		c := full.start(t, house, policy)
		var took []time.Duration
		done := make(chan struct{})
		go func() {
			defer close(done)
			time.Sleep(time.Until(c.began))
			took = c.workTogether(people, full.models[0])
		}()
		c.playEvents(done)
		<-done
		for i, a := range people {
			o.seconds += (took[i] - a.turns[0].pause).Seconds() / float64(len(people))
		}
		o.requests = c.requests
	})
	return o
}

// start returns once all nodes have measured themselves and their links.
func (h *home) start(t *testing.T, house *household.House, policy string) *clients {
	alone, count := slices.Contains(simplePolicies, policy), len(h.machines)
	c := &clients{t: t, home: h, policy: policy, machines: make([]*machine, count), off: make([]bool, count), playing: make([]bool, count),
		sent: map[*model]int{}, agents: make([]int, count), requests: make([]int, count)}
	// The first node has the default model to itself, so it is one that holds it.
	first := h.machinesFor(h.models[0])[0]
	for k := range count {
		i := (first + k) % count
		isUsed := slices.ContainsFunc(h.models, func(m *model) bool { return slices.Contains(h.usedBy(policy, m), i) })
		if isUsed || !alone {
			c.machines[i] = h.startMachine(t, house, fmt.Sprint("n", i+1), h.machines[i], alone)
		}
	}
	house.Settle()
	if !alone {
		c.entry = c.machines[h.entry]
	}
	if policy == byDynamo {
		if status, _, body := c.entry.Post("/admin/cluster/settings", `{"name":"preset","value":"dynamo"}`); status != http.StatusOK {
			t.Fatal(body)
		}
	}
	time.Sleep(time.Minute) // for the second measurement of the links
	for _, m := range house.Machines() {
		checkLinks(t, m, m.Spec.Link.SideBitsPerSecond/8)
	}
	c.began = time.Now().Add(-beforeWork)
	return c
}

// clients are the programs of all people.
type clients struct {
	t        *testing.T
	home     *home
	policy   string
	machines []*machine // nil: the policy does not use it
	entry    *machine   // nil under a simple policy
	began    time.Time

	mu           sync.Mutex
	off, playing []bool // by machine
	sent         map[*model]int
	agents       []int // by machine, under the policy sticky; not those that wait for subagents
	requests     []int // by the machine that answered
}

// playEvents returns after the last event, or once the work is done.
func (c *clients) playEvents(done <-chan struct{}) {
	var switching sync.WaitGroup
	defer switching.Wait()
	for _, e := range c.home.events {
		select {
		case <-time.After(time.Until(c.began.Add(e.at))):
		case <-done:
			return
		}
		switch m := c.machines[e.machine]; {
		case m == nil:
		case e.what == goesOff:
			c.set(&c.off[e.machine], true)
			switching.Go(m.Shutdown)
		case e.what == comesOn:
			m.Start()
			c.set(&c.off[e.machine], false)
		case e.what == gameBegins:
			m.startGame()
			c.set(&c.playing[e.machine], true)
		case e.what == gameEnds:
			m.endGame()
			c.set(&c.playing[e.machine], false)
		}
	}
}

func (c *clients) set(state *bool, to bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	*state = to
}

func (c *clients) isOff(machine int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.off[machine]
}

// workTogether returns how long each agent took. Those without a model of their own use m.
func (c *clients) workTogether(agents []agent, m *model) []time.Duration {
	began := time.Now()
	took := make([]time.Duration, len(agents))
	var working sync.WaitGroup
	for i, a := range agents {
		a.model = cmp.Or(a.model, m)
		working.Go(func() {
			c.work(a)
			took[i] = time.Since(began)
		})
	}
	working.Wait()
	return took
}

type message struct {
	Role    string `json:"role"`
	Content string `json:"content"`
}

func (c *clients) work(a agent) {
	messages := []message{{"system", letters(uint64(a.system.id), 0, a.system.tokens)}}
	seed := crc64.Checksum([]byte(a.name), crc64.MakeTable(crc64.ISO))
	own := -1
	for i, turn := range a.turns {
		time.Sleep(turn.pause)
		if len(turn.subagents) > 0 {
			c.countAgent(own, -1)
			c.workTogether(turn.subagents, a.model)
			c.countAgent(own, 1)
		}
		if turn.fresh {
			messages = messages[:1]
		}
		messages = append(messages, message{"user", letters(seed, uint64(i), turn.added)})
		at := time.Since(c.began)
		got, err := c.ask(a.model, &own, messages, turn.output)
		if err != nil {
			c.t.Errorf("%s, turn %d: %v", a.name, i+1, err)
			break
		}
		messages = append(messages, message{"assistant", got.text})
		c.countRequest(got.node)
		if *showRequests {
			fmt.Printf("%7.1f s  %s/%d on %s: %d of %d tokens cached, TTFT %.1f s, ITL %.0f ms; %s\n",
				at.Seconds(), a.name, i+1, got.node, got.CachedTokens, got.PromptTokens, got.TTFT, got.ITLMs, got.reason)
		}
	}
	c.countAgent(own, -1)
}

// ask sends a turn, and under a simple policy sends it again if its machine went off meanwhile.
func (c *clients) ask(m *model, own *int, messages []message, tokens int) (answer, error) {
	for {
		to, at := c.entry, -1
		if to == nil {
			at = c.choose(m, own)
			to = c.machines[at]
		}
		got, err := generate(to.Machine, "/v1/chat/completions", map[string]any{"model": m.name, "messages": messages}, tokens)
		if err == nil || at < 0 || !c.isOff(at) {
			return got, err
		}
	}
}

// choose returns the machine for a request under a simple policy, and updates the agent's own. That is -1
// before its first request.
func (c *clients) choose(m *model, own *int) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	usable := slices.DeleteFunc(c.home.usedBy(c.policy, m), func(i int) bool { return c.off[i] })
	if c.policy != roundRobin && slices.Contains(usable, *own) {
		return *own
	}
	if free := slices.DeleteFunc(slices.Clone(usable), func(i int) bool { return c.playing[i] }); len(free) > 0 {
		usable = free
	}
	chosen := usable[0]
	switch c.policy {
	case roundRobin:
		chosen = usable[c.sent[m]%len(usable)]
		c.sent[m]++
	case sticky:
		chosen = slices.MinFunc(usable, func(a, b int) int { return cmp.Compare(c.agents[a], c.agents[b]) })
	}
	if *own >= 0 {
		c.agents[*own]--
	}
	c.agents[chosen]++
	*own = chosen
	return chosen
}

func (c *clients) countAgent(own, change int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if own >= 0 {
		c.agents[own] += change
	}
}

func (c *clients) countRequest(node string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	i := slices.IndexFunc(c.machines, func(m *machine) bool { return m != nil && m.Spec.Name == node })
	if i < 0 {
		c.t.Errorf("a response came from the unknown node %q", node)
		return
	}
	c.requests[i]++
}
