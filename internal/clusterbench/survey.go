package clusterbench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"tandem/internal/trial"
)

// status is the part of /admin/status that the benchmark reads.
type status struct {
	Node    struct{ Version string }
	Cluster struct {
		Members []member
		Links   []struct {
			ID string
			KV []transport
		}
	}
	Requests     struct{ Running, Queued int }
	Reservations int
	KV           struct {
		RAM, Disk struct{ Budget int64 }
		Queue     struct{ Blocks int }
		RDMA      *struct{ Off string }
	}
	Models []loadedModel
}

type member struct {
	ID, Name, State, Role, Version string
	Models                         []string
}

func (m member) responds() bool {
	return slices.Contains([]string{"ready", "alive", "draining", "paused"}, m.State)
}

type transport struct {
	Transport, Problem string
	Goodput            float64
}

type loadedModel struct {
	Name, Layout   string
	Context, Slots int
	ContextLimit   int    `json:"context_limit"`
	KVKept         bool   `json:"kv_kept"`
	KVReason       string `json:"kv_reason"`
	Rates          struct {
		KVBytes int64 `json:"kv_bytes_per_token"`
	}
}

// node is a node that is measured.
type node struct {
	id, name string
	status   status
	model    loadedModel
}

// responseRoom is the context that a prompt leaves for its response.
const responseRoom = 32

func (n *node) holds(tokens int) bool { return tokens+responseRoom <= n.model.Context }

// noCache says why a node neither stores nor transfers KV; "" if it does.
func (n *node) noCache() string {
	if n.model.KVKept {
		return ""
	}
	return fmt.Sprintf("%s has no prefix cache for the model: %s", n.name, n.model.KVReason)
}

// needsDisk reports whether some prompts could crowd a node's RAM tier. Other blocks stay off
// the disk, where they would cause wear and displace the owner's prefixes.
func needsDisk(tokens int, nodes ...*node) bool {
	return slices.ContainsFunc(nodes, func(n *node) bool { return int64(tokens)*n.model.Rates.KVBytes > n.status.KV.RAM.Budget/2 })
}

// survey finds the model and the nodes that can be measured, and loads it there.
func (b *bench) survey(ctx context.Context) error {
	var first status
	if err := b.call(ctx, "/admin/status", nil, &first); err != nil {
		return err
	}
	b.members, b.report.Version = first.Cluster.Members, first.Node.Version
	slices.SortStableFunc(b.members, func(x, y member) int { return cmp.Compare(x.Name, y.Name) })
	if err := b.findModel(ctx); err != nil {
		return err
	}
	for _, m := range b.members {
		n := &node{id: m.ID, name: b.uniqueName(m.Name)}
		b.progress("loading %s on %s", b.report.Model, n.name)
		row := &MachineRow{Node: n.name}
		b.report.Machines = append(b.report.Machines, row)
		if err := b.admit(ctx, m, n); err != nil {
			row.fail(ctx, err)
			b.report.miss("node "+n.name, reason(err))
			continue
		}
		row.node = n
		b.nodes = append(b.nodes, n)
		b.report.Nodes = append(b.report.Nodes, Node{Name: n.name, Version: m.Version, Role: m.Role, Layout: n.model.Layout, KVBytesPerToken: n.model.Rates.KVBytes})
	}
	if len(b.nodes) == 0 || ctx.Err() != nil {
		var why []string
		for _, gap := range b.report.NotMeasured {
			why = append(why, gap.What+": "+gap.Why)
		}
		return fmt.Errorf("no node can be measured with %s; %s", b.report.Model, strings.Join(why, "; "))
	}
	b.learnRoots(ctx)
	b.evict(ctx, b.nodes...)
	return nil
}

func (b *bench) findModel(ctx context.Context) error {
	var info trial.Info
	switch err := b.call(ctx, "/admin/bench", nil, &info); {
	case hasStatus(err, http.StatusNotFound):
		return fmt.Errorf("the node runs tandem %s, which cannot be measured; upgrade it, or select a newer node with --listen", b.report.Version)
	case err != nil:
		return err
	case b.Model == "" && info.Model == "":
		return errors.New("the node has no default model; name one with --model")
	}
	if err := b.call(ctx, "/admin/bench?model="+url.QueryEscape(cmp.Or(b.Model, info.Model)), nil, &info); err != nil {
		return err
	}
	var text struct{ Tokens []int32 }
	if err := b.call(ctx, "/tokenize", map[string]string{"model": info.Model, "content": passage}, &text); err != nil {
		return err
	}
	if len(text.Tokens) == 0 {
		return fmt.Errorf("%s produces no tokens for English text", info.Model)
	}
	b.report.Model, b.text = info.Model, text.Tokens
	return nil
}

// uniqueName tells apart the nodes of machines that were set up alike.
func (b *bench) uniqueName(name string) string {
	unique := name
	for i := 2; slices.ContainsFunc(b.nodes, func(n *node) bool { return n.name == unique }); i++ {
		unique = fmt.Sprintf("%s (%d)", name, i)
	}
	return unique
}

// admit prepares a member for measurements, or says why it cannot take part.
func (b *bench) admit(ctx context.Context, m member, n *node) error {
	if m.State != "ready" && m.State != "alive" {
		return fmt.Errorf("its state is %q", m.State)
	}
	if !slices.Contains(m.Models, b.report.Model) {
		return errors.New("it does not have the model; `tandem pull --all` copies it")
	}
	if err := b.call(ctx, at(m.ID, "/admin/bench"), nil, &trial.Info{}); hasStatus(err, http.StatusNotFound) {
		return fmt.Errorf("it runs tandem %s, which cannot be measured; upgrade it", m.Version)
	} else if err != nil {
		return err
	}
	if _, err := b.trial(ctx, n.id, trial.Request{Source: trial.Local, Prompt: b.prompt(1)}, nil); err != nil {
		return err
	}
	if err := b.readStatus(ctx, n); err != nil {
		return err
	}
	if n.status.Requests.Running > 0 {
		b.report.note(n.name + " was serving other requests, which distorts its figures.")
	}
	// The warm-up grows an automatic context once, and gives the scheduler the node's rates.
	limit := max(n.model.Context, n.model.ContextLimit)
	warmUp := trial.Request{Source: trial.Local, Prompt: b.prompt(min(b.Lengths[0], limit/2)), Generate: 12, Isolated: true}
	for _, tokens := range b.Lengths {
		if tokens+responseRoom <= limit {
			warmUp.Context = tokens + responseRoom
		}
	}
	if _, err := b.trial(ctx, n.id, warmUp, nil); err != nil {
		return err
	}
	return b.readStatus(ctx, n)
}

func (b *bench) readStatus(ctx context.Context, n *node) error {
	n.status = status{}
	if err := b.call(ctx, at(n.id, "/admin/status"), nil, &n.status); err != nil {
		return err
	}
	var info trial.Info
	if err := b.call(ctx, at(n.id, "/admin/bench?model="+url.QueryEscape(b.report.Model)), nil, &info); err != nil {
		return err
	}
	i := slices.IndexFunc(n.status.Models, func(m loadedModel) bool { return m.Name == b.report.Model || m.Name == info.LoadedAs })
	if i < 0 {
		return errors.New("the model does not stay loaded there")
	}
	n.model = n.status.Models[i]
	return nil
}

// transportsFrom lists the transports over which a node could pull from a peer. Those with a
// Problem cannot be measured. Shared memory is listed only between nodes that have it.
func (n *node) transportsFrom(peer *node) []transport {
	all := []transport{{Transport: "tcp"}, {Transport: "quic"}, {Transport: "rdma", Problem: noRDMA(n, peer)}}
	for _, link := range n.status.Cluster.Links {
		if link.ID != peer.id {
			continue
		}
		for _, known := range link.KV {
			if i := slices.IndexFunc(all, func(t transport) bool { return t.Transport == known.Transport }); i >= 0 {
				all[i] = known
			} else if known.Problem == "" {
				all = append(all, known)
			}
		}
	}
	return all
}

func noRDMA(nodes ...*node) string {
	for _, n := range nodes {
		if rdma := n.status.KV.RDMA; rdma == nil {
			return "RDMA is off (--rdma)"
		} else if rdma.Off != "" {
			return fmt.Sprintf("%s has no RDMA: %s", n.name, rdma.Off)
		}
	}
	return "the nodes have no RDMA connection"
}
