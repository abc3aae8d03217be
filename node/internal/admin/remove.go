package admin

import (
	"fmt"
	"net/http"
	"slices"

	"tandem/cluster/member"
	"tandem/node/internal/contract"
	"tandem/node/internal/datadir"
)

// Removed names a node that was removed.
type Removed struct {
	ID   member.ID `json:"id"`
	Name string    `json:"name"`
}

// removal is the response to POST /admin/cluster/remove.
type removal struct {
	Removed
	Warning string `json:"warning,omitempty"` // why the node is still a Raft member
}

// Remove implements api.Nodes: a failed or stopped node loses its vote and is no longer
// looked for. It rejoins if it is started again.
func (a *Admin) Remove(node string) (any, error) {
	matches := a.nodesCalled(node)
	if len(matches) == 0 {
		return nil, &contract.Error{Status: http.StatusNotFound, Type: "invalid_request_error", Code: "node_not_found", Param: "node",
			Message: fmt.Sprintf("node: %.64q is not the id of a node of this cluster, nor its name; allowed: the members and voters that /admin/status lists", node)}
	}
	if len(matches) > 1 {
		return nil, contract.BadRequest("node", "node: %.64q is the name of %d nodes, such as %s and %s; use an id", node, len(matches), matches[0].ID, matches[1].ID)
	}
	out := removal{Removed: matches[0]}
	if err := a.mesh.Gossip.Remove(out.ID); err != nil {
		return nil, &contract.Error{Status: http.StatusConflict, Type: "invalid_request_error", Code: "node_present", Param: "node", Message: "node: " + err.Error()}
	}
	a.fleet.Catalog.Remove(out.ID)
	if err := a.mesh.Quorum.Remove(a.env.Stopping, out.ID); err != nil {
		out.Warning = fmt.Sprintf("node %s may still have its vote: %v", out.ID.Short(), err)
	}
	if err := a.fleet.Catalog.RetrySave(); err != nil {
		return nil, contract.NotSaved("%s is removed, but this node could not save that (%s); if it restarts before it can, run the command again", out.Name, datadir.Cause(err))
	}
	return out, nil
}

// nodesCalled finds nodes by id, short id or name. It includes stopped voters and nodes whose
// models are away, which gossip forgets after a while.
func (a *Admin) nodesCalled(text string) []Removed {
	if !a.mesh.IsOpen() || text == "" {
		return nil
	}
	var nodes []Removed
	for _, m := range a.mesh.Members() {
		nodes = append(nodes, Removed{m.ID, m.Name})
	}
	for _, id := range a.mesh.Quorum.Status().Voters {
		if !slices.ContainsFunc(nodes, func(n Removed) bool { return n.ID == id }) {
			nodes = append(nodes, Removed{id, a.mesh.Gossip.Remembered(id)})
		}
	}
	for _, absent := range a.fleet.Catalog.Absent() {
		if !slices.ContainsFunc(nodes, func(n Removed) bool { return n.ID == absent.ID }) {
			nodes = append(nodes, Removed{absent.ID, absent.Name})
		}
	}
	return slices.DeleteFunc(nodes, func(n Removed) bool {
		named := text == n.Name && !a.fleet.Catalog.Departed(n.ID)
		return !named && text != string(n.ID) && text != n.ID.Short()
	})
}
