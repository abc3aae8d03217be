package fleet

import (
	"fmt"
	"slices"

	"tandem/cluster/member"
	"tandem/node/internal/reports"
	"tandem/node/internal/rpc"
	"tandem/node/models"
)

// departedMax is how many nodes that left are remembered, to explain a smaller context limit.
const departedMax = 8

// departedLocked remembers the last report of a node that left.
func (fl *Fleet) departedLocked(v *view) {
	if len(v.load.Models) == 0 {
		return
	}
	others := slices.DeleteFunc(fl.mu.departed, func(o *view) bool { return o.member.ID == v.member.ID })
	fl.mu.departed = append(others[max(0, len(others)+1-departedMax):], v)
}

// ExplainContext adds to a context_length_exceeded refusal that the node with the largest
// context is unavailable, if it is. Other errors pass unchanged.
func (fl *Fleet) ExplainContext(m reports.Target, context func(*reports.ModelLoad) int, err error) error {
	if !rpc.ExceedsContext(err) {
		return err
	}
	fl.mu.Lock()
	defer fl.mu.Unlock()
	var largest *view
	size := 0
	consider := func(v *view) {
		l := v.model(m, v.member.ID == member.ID(fl.env.ID))
		if l != nil && (context(l) > size || context(l) == size && v.member.Available()) {
			largest, size = v, context(l)
		}
	}
	for _, v := range fl.mu.views {
		consider(v)
	}
	for _, v := range fl.mu.departed {
		if fl.mu.views[v.member.ID] == nil {
			consider(v)
		}
	}
	if largest == nil || largest.member.Available() {
		return err
	}
	explained := *rpc.AsAPIError(m.Name, err)
	explained.Message += fmt.Sprintf(". Node %s has a context of %d tokens but is unavailable (%s); bring it back, or raise --ctx on another node",
		largest.member.Name, size, largest.member.State)
	return &explained
}

// WithSmallerEmbedContext lists the nodes, this one included, whose context for embedding
// with a model is below the largest of any available node. own gives this node's.
func (fl *Fleet) WithSmallerEmbedContext(m reports.Target, own func(models.Model) int) (ids []member.ID) {
	if !fl.mesh.IsOpen() {
		return nil
	}
	sizes := map[member.ID]int{}
	if m.Local {
		sizes[member.ID(fl.env.ID)] = own(m.Model)
	}
	largest := sizes[member.ID(fl.env.ID)]
	fl.mu.Lock()
	defer fl.mu.Unlock()
	for id, v := range fl.mu.views {
		if l := v.model(m, false); l != nil && l.Ready && v.member.Available() && id != member.ID(fl.env.ID) {
			sizes[id] = l.EmbedContext
			largest = max(largest, sizes[id])
		}
	}
	for id, size := range sizes {
		if size < largest {
			ids = append(ids, id)
		}
	}
	return ids
}
