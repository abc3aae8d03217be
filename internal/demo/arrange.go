package demo

import (
	"context"
	"encoding/json"
	"errors"
	"math/rand/v2"
	"net/http"
	"slices"

	"tandem/internal/trial"
)

const (
	batchTokens = 128
	// rehearsalTokens is long enough for a remote prefill, and for the three batches of a shared one.
	rehearsalTokens = 3*batchTokens + 1
)

// status is the part of /admin/status that the scenes need.
type status struct {
	Node struct {
		ID    string
		Ready bool
	}
	Cluster struct {
		Quorum  bool
		Leader  string
		Members []member
		Links   []link
	}
	Models []loadedModel
	KV     struct {
		RAM, Disk struct{ Blocks int }
	}
}

type member struct {
	ID, Name, State, Role string
	Models                []string
}

type link struct {
	ID string
	KV []struct{ Goodput float64 }
}

type loadedModel struct {
	Name        string
	PrefixCache bool `json:"kv_kept"`
	Rates       struct {
		PrefillMs float64 `json:"prefill_ms"`
	}
}

// model returns the zero value for one that is not loaded.
func (s status) model(name string) loadedModel {
	for _, m := range s.Models {
		if m.Name == name {
			return m
		}
	}
	return loadedModel{}
}

// member returns the zero value for an unknown id.
func (s status) member(id string) member {
	for _, m := range s.Cluster.Members {
		if m.ID == id {
			return m
		}
	}
	return member{}
}

func (m member) ready() bool { return m.State == "ready" && len(m.Models) > 0 }

func (n *Node) awaitStatus(ctx context.Context, what string, holds func(status) bool) error {
	return n.Await(ctx, what, func() (bool, error) {
		var s status
		err := n.get(ctx, "/admin/status", &s)
		return err == nil && holds(s), err
	})
}

// awaitAll waits until a condition holds in the view of each node.
func awaitAll(ctx context.Context, nodes []*Node, what string, holds func(status) bool) error {
	for _, n := range nodes {
		if err := n.awaitStatus(ctx, what, holds); err != nil {
			return err
		}
	}
	return nil
}

// SetRoles fixes the roles of two nodes, and waits until each sees both ready in them.
func SetRoles(ctx context.Context, decoder, prefiller *Node) error {
	if err := errors.Join(decoder.setRole(ctx, "decode"), prefiller.setRole(ctx, "prefill")); err != nil {
		return err
	}
	return awaitAll(ctx, []*Node{decoder, prefiller}, "it has quorum and sees both nodes ready in their roles", func(s status) bool {
		d, p := s.member(decoder.id), s.member(prefiller.id)
		return s.Cluster.Quorum && d.ready() && p.ready() && d.Role == "decode" && p.Role == "prefill"
	})
}

func (n *Node) setRole(ctx context.Context, role string) error {
	return n.post(ctx, "/admin/cluster/role", object{"role": role})
}

// set changes a setting of the cluster, and waits until this node has the new value.
func (n *Node) set(ctx context.Context, name, value string) error {
	const path = "/admin/cluster/settings"
	type setting struct{ Name, Value string }
	return n.Await(ctx, name+" is "+value, func() (bool, error) {
		var current struct{ Settings []setting }
		if err := n.get(ctx, path, &current); err != nil {
			return false, err
		}
		if slices.Contains(current.Settings, setting{name, value}) {
			return true, nil
		}
		err := n.post(ctx, path, object{"name": name, "value": value})
		if refusal, ok := errors.AsType[*StatusError](err); ok && refusal.Status == http.StatusServiceUnavailable {
			return false, nil // an election is under way
		}
		return false, err
	})
}

// rehearse has a node read a random prompt alone, from which it learns its speed. That counts as no
// request. It returns the KV sources that the scheduler compared.
func (n *Node) rehearse(ctx context.Context, model string, tokens int) ([]trial.Estimate, error) {
	prompt := make([]int, tokens)
	for i := range prompt {
		prompt[i] = 30 + rand.IntN(200) // ordinary tokens of any vocabulary
	}
	var event trial.Event
	request := object{"model": model, "prompt": prompt, "source": trial.Local, "disk_cache": true}
	_, err := n.stream(ctx, "/admin/bench", request, func(data []byte) (bool, error) {
		err := json.Unmarshal(data, &event)
		if event.Error != "" {
			err = errors.New(event.Error)
		}
		return event.Result != nil, err
	})
	if err != nil {
		return nil, err
	}
	return event.Result.Estimates, nil
}

// learnSpeed rehearses only if it must, because peers take the node for busy until its next report.
func (n *Node) learnSpeed(ctx context.Context, model string) error {
	var s status
	if err := n.get(ctx, "/admin/status", &s); err != nil || s.model(model).Rates.PrefillMs > 0 {
		return err
	}
	_, err := n.rehearse(ctx, model, batchTokens)
	return err
}

// awaitSource waits until a node's scheduler has the figures to compare a KV source at a peer, and
// expects it to take at least so many seconds. The peer must have read a prompt since its start.
func (n *Node) awaitSource(ctx context.Context, source string, peer *Node, seconds float64) error {
	err := n.awaitStatus(ctx, "it has measured its link to "+peer.Name, func(s status) bool {
		return slices.ContainsFunc(s.Cluster.Links, func(l link) bool { return l.ID == peer.id && l.measured() })
	})
	if err != nil {
		return err
	}
	return n.Await(ctx, "it considers a "+source+" prefill with "+peer.Name, func() (bool, error) {
		estimates, err := n.rehearse(ctx, Model, rehearsalTokens)
		return slices.ContainsFunc(estimates, func(e trial.Estimate) bool {
			return e.Source == source && e.From == peer.id && e.Seconds >= seconds
		}), err
	})
}

func (l link) measured() bool {
	for _, transport := range l.KV {
		if transport.Goodput > 0 {
			return true
		}
	}
	return false
}
