package admin

import (
	"cmp"
	"context"
	"slices"

	"tandem/cluster/member"
	"tandem/cluster/quorum"
	"tandem/node/internal/contract"
	"tandem/node/internal/mesh"
	"tandem/node/internal/rpc"
)

// Draining says whether a node gets new work, and how many requests it still has.
type Draining struct {
	Draining bool  `json:"draining"`
	Running  int64 `json:"running"`
}

// Drain implements api.Cluster. What runs goes on to its end; other nodes give this
// one nothing new, and it gives away what comes to it.
func (a *Admin) Drain(_ context.Context, on bool) (any, error) {
	if err := a.mesh.Require(); err != nil {
		return nil, err
	}
	if on && a.fleet.Others() == 0 {
		return nil, contract.BadRequest("on", "on: true: there is no other node that could take the requests; allowed: false")
	}
	if err := a.mesh.SetDraining("operator", on); err != nil {
		return nil, err
	}
	return Draining{Draining: on, Running: a.env.Running.Load()}, nil
}

// Recover implements api.Cluster.
func (a *Admin) Recover(ctx context.Context) (any, error) {
	if err := a.mesh.Require(); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, mesh.CommitTimeout)
	defer cancel()
	if err := a.mesh.Quorum.Recover(ctx); err != nil {
		return nil, rpc.RaftRefusal(err)
	}
	return a.Settings(ctx)
}

// Agreed is what the nodes have agreed on.
type Agreed struct {
	Cluster  string          `json:"cluster"`
	Leader   member.ID       `json:"leader"`
	Quorum   bool            `json:"quorum"`
	Reason   string          `json:"reason,omitempty"`
	Settings []AgreedSetting `json:"settings"`
	Models   []AgreedModel   `json:"models"` // that were given to nodes
	Pins     int             `json:"pins"`   // prefixes whose KV all nodes keep

	Problems []string `json:"problems,omitempty"` // a split cluster, what a merge dropped, a failing disk
	Note     string   `json:"note,omitempty"`     // after a change: what it makes other nodes do
}

// AgreedSetting is one value that all nodes share.
type AgreedSetting struct {
	Name    string `json:"name"`
	Value   string `json:"value"`
	Default string `json:"default"`
	Allowed string `json:"allowed"`
}

// Settings implements api.Cluster.
func (a *Admin) Settings(context.Context) (any, error) {
	if err := a.mesh.Require(); err != nil {
		return nil, err
	}
	st, s := a.mesh.Quorum.Status(), a.mesh.Quorum.State()
	out := Agreed{Cluster: st.ClusterID, Leader: st.Leader, Quorum: st.HasQuorum, Reason: st.Why, Problems: st.Problems}
	for _, known := range quorum.KnownSettings() {
		out.Settings = append(out.Settings, AgreedSetting{known.Name, s.Value(known.Name), known.Default, known.Allowed})
	}
	out.Models, out.Pins = a.assigned(s), len(s.PrefixPins())
	return out, nil
}

// Set implements api.Cluster.
func (a *Admin) Set(ctx context.Context, name, value string) (any, error) {
	if err := a.mesh.Require(); err != nil {
		return nil, err
	}
	ctx, cancel := a.mesh.CommitContext(ctx)
	defer cancel()
	if err := a.mesh.Quorum.Change(ctx, quorum.Change{Set: map[string]string{name: value}}); err != nil {
		return nil, rpc.RaftRefusal(err)
	}
	return a.Settings(ctx)
}

// AgreedModel is a model that was given to nodes.
type AgreedModel struct {
	Name  string   `json:"name"`
	All   bool     `json:"all"`             // to all, also those that join later
	Nodes []string `json:"nodes,omitempty"` // else their names
}

// assigned lists the models that were given to nodes.
func (a *Admin) assigned(s quorum.State) []AgreedModel {
	out := make([]AgreedModel, 0, len(s.Assignments))
	for name, given := range s.Assignments {
		m := AgreedModel{Name: name, All: given.All}
		for _, id := range given.Nodes {
			if !a.fleet.Catalog.Departed(id) {
				m.Nodes = append(m.Nodes, a.fleet.Name(id))
			}
		}
		out = append(out, m)
	}
	slices.SortFunc(out, func(a, b AgreedModel) int { return cmp.Compare(a.Name, b.Name) })
	return out
}
