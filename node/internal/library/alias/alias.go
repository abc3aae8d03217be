// Package alias gives a name to an ordered list of models. It stores the lists in the Raft state,
// chooses a model for each request, and goes on to the next one until the response has begun.
package alias

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"tandem/cluster/quorum"
	"tandem/node/internal/catalog"
	"tandem/node/internal/contract"
	"tandem/node/internal/fleet"
	"tandem/node/internal/mesh"
	"tandem/node/internal/proc"
	"tandem/node/internal/rpc"
)

// Models are the cluster's models, including those of upstreams. None of the names is an alias.
type Models interface {
	List(ctx context.Context) ([]contract.Model, error)
	// Wait fails if nothing can take a request for the model now. It wakes nobody.
	Wait(ctx context.Context, model string) (fleet.Wait, error)
	Load(ctx context.Context, model string) error
	// Limits returns those of each node and upstream that has a model of List.
	Limits(ctx context.Context, model contract.Model) []contract.Limits
}

// Aliases is safe for concurrent use.
type Aliases struct {
	env     *proc.Env
	mesh    *mesh.Mesh
	models  Models
	loading sync.Map // names of the models that preload is loading
}

// New returns the aliases of a node's cluster.
func New(env *proc.Env, mesh *mesh.Mesh, models Models) *Aliases {
	return &Aliases{env: env, mesh: mesh, models: models}
}

// Status describes an alias.
type Status struct {
	Name        string   `json:"name"`
	Models      []string `json:"models"`
	WaitSeconds float64  `json:"wait_seconds,omitempty"`
	Current     string   `json:"current"`           // the model that a request would try first now
	Reason      string   `json:"reason,omitempty"`  // why that is not the first of Models
	Problem     string   `json:"problem,omitempty"` // why it cannot answer either
	// Dropped are the models that Set has just taken off the list.
	Dropped []string `json:"dropped,omitempty"`
}

// storedName is the one spelling of an alias. As with models, case and ":latest" do not matter.
func storedName(name string) string { return catalog.BareName(strings.ToLower(name)) }

func (as *Aliases) state() quorum.State {
	if !as.mesh.IsOpen() {
		return quorum.State{}
	}
	return as.mesh.Quorum.State()
}

func (as *Aliases) find(name string) (quorum.Alias, bool) { return as.state().Alias(storedName(name)) }

// Members returns the models of an alias, or nil if the name is none.
func (as *Aliases) Members(name string) []string {
	a, _ := as.find(name)
	return a.Models
}

// Status describes an alias, if the name is one.
func (as *Aliases) Status(ctx context.Context, name string) (Status, bool) {
	a, ok := as.find(name)
	if !ok {
		return Status{}, false
	}
	return as.status(ctx, a), true
}

// All describes all aliases, by name.
func (as *Aliases) All(ctx context.Context) []Status {
	all := []Status{}
	for _, a := range as.state().Aliases() {
		all = append(all, as.status(ctx, a))
	}
	return all
}

func (as *Aliases) status(ctx context.Context, a quorum.Alias) Status {
	options := as.survey(ctx, a)
	best := order(options)[0]
	s := Status{Name: a.Name, Models: a.Models, WaitSeconds: a.Wait.Seconds(), Current: options[best].model, Reason: reasons(options[:best])}
	if options[best].rank == unavailable {
		s.Problem = reasons(options)
	}
	return s
}

// Set creates or replaces an alias. Short names of models are stored in full.
func (as *Aliases) Set(ctx context.Context, name string, models []string, wait time.Duration) (Status, error) {
	if err := as.mesh.Require(); err != nil {
		return Status{}, err
	}
	known, err := as.models.List(ctx)
	if err != nil {
		return Status{}, err
	}
	a := quorum.Alias{Name: storedName(name), Wait: wait}
	if slices.ContainsFunc(known, func(m contract.Model) bool { return catalog.SameName(m.Name, name) }) {
		return Status{}, contract.BadRequest("name", "name: %q is the name of a model; choose another for the alias, or delete that model", name)
	}
	for _, wanted := range models {
		m, err := as.member(wanted, known)
		switch {
		case err != nil:
			return Status{}, err
		case slices.Contains(a.Models, m.Name):
			return Status{}, contract.BadRequest("models", "models: %q is listed twice; list each model once", m.Name)
		case len(models) > 1 && !slices.Contains(m.Capabilities, "completion"):
			return Status{}, contract.BadRequest("models", "models: %q embeds or reranks, and its results are not comparable with another model's; make it the only model of its alias", m.Name)
		}
		a.Models = append(a.Models, m.Name)
	}
	dropped := slices.DeleteFunc(slices.Clone(as.Members(name)), func(model string) bool { return slices.Contains(a.Models, model) })
	changes, err := as.state().SetAlias(a)
	if err != nil {
		return Status{}, rpc.RaftRefusal(err)
	}
	if err := as.commit(ctx, changes); err != nil {
		return Status{}, err
	}
	as.env.Log.Info("alias set", "alias", a.Name, "models", a.Models, "wait", wait)
	set := as.status(ctx, a)
	set.Dropped = dropped
	return set, nil
}

// member finds a model by its full or short name.
func (as *Aliases) member(name string, known []contract.Model) (contract.Model, error) {
	if models := as.Members(name); models != nil {
		return contract.Model{}, contract.BadRequest("models", "models: %q is an alias, and aliases do not nest; list its models instead: %s", name, strings.Join(models, ", "))
	}
	var names []string
	for _, m := range known {
		if catalog.SameName(m.Name, name) {
			return m, nil
		}
		names = append(names, m.Name)
	}
	if full, _ := rpc.MeantModel(name, names); full != "" {
		return known[slices.Index(names, full)], nil
	}
	return contract.Model{}, contract.BadRequest("models", "models: %q is not the name of exactly one model of this cluster; `tandem models` lists them", name)
}

// Delete removes an alias, and none of its models.
func (as *Aliases) Delete(ctx context.Context, name string) error {
	if err := as.mesh.Require(); err != nil {
		return err
	}
	changes := as.state().DeleteAlias(storedName(name))
	if len(changes) == 0 {
		return rpc.WithStatus(http.StatusNotFound, "alias_not_found", fmt.Errorf("name: %q is not an alias; `tandem models alias` lists them", name))
	}
	if err := as.commit(ctx, changes); err != nil {
		return err
	}
	as.env.Log.Info("alias deleted", "alias", storedName(name))
	return nil
}

// commit makes changes, and waits until this node's state shows them, so that the client's next
// request does.
func (as *Aliases) commit(ctx context.Context, changes []quorum.Change) error {
	ctx, cancel := as.mesh.CommitContext(ctx)
	defer cancel()
	for _, c := range changes {
		if err := as.mesh.Quorum.Change(ctx, c); err != nil {
			return rpc.RaftRefusal(err)
		}
	}
	for last := changes[len(changes)-1]; ctx.Err() == nil; {
		pins := as.state().Pins
		if applied := !slices.Contains(pins, last.Unpin) && (last.Pin == "" || slices.Contains(pins, last.Pin)); applied {
			break
		}
		select {
		case <-time.After(10 * time.Millisecond):
		case <-ctx.Done():
		}
	}
	return nil
}
