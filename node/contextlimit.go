package node

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"tandem/cluster/member"
	"tandem/node/api"
	"tandem/node/models"
	"tandem/scheduler"
)

// maxContext is the longest context that a node offers, if necessary after a reload.
func (l *modelLoad) maxContext() int { return max(l.Context, l.ContextLimit) }

func (l *modelLoad) embedContext() int { return cmp.Or(l.EmbedContext, l.Context) }

// allowGrowthLocked offers the scheduler each node's longest context, at the cost of a reload
// where the loaded one is shorter than need.
func (p *peers) allowGrowthLocked(s scheduler.State, m target, need int) {
	for _, node := range s.Nodes {
		l := p.mu.views[node.ID].model(m, node.ID == s.Entry)
		i := slices.IndexFunc(node.Models, func(known scheduler.Model) bool { return known.Name == m.Name })
		if l == nil || i < 0 || l.ContextLimit <= l.Context {
			continue
		}
		known := &node.Models[i]
		known.Context = l.ContextLimit
		if l.Loaded && l.Context < need {
			known.LoadMs = estimatedLoadMs(m.Size)
			if known.Running > 0 { // they have to finish first
				known.LoadMs += l.SlotMs
			}
		}
	}
}

// departedMax is how many nodes that left are remembered, to explain a smaller context limit.
const departedMax = 8

// departedLocked remembers the last report of a node that left.
func (p *peers) departedLocked(v *view) {
	if len(v.load.Models) == 0 {
		return
	}
	others := slices.DeleteFunc(p.mu.departed, func(o *view) bool { return o.member.ID == v.member.ID })
	p.mu.departed = append(others[max(0, len(others)+1-departedMax):], v)
}

// exceedsContext reports whether err is a context_length_exceeded refusal.
func exceedsContext(err error) bool {
	e, ok := errors.AsType[*api.Error](err)
	return ok && e.Code == "context_length_exceeded"
}

// explainContext adds to a context_length_exceeded refusal that the node with the largest
// context is unavailable, if it is. Other errors pass unchanged.
func (p *peers) explainContext(m target, context func(*modelLoad) int, err error) error {
	if p == nil || !exceedsContext(err) {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	var largest *view
	size := 0
	consider := func(v *view) {
		l := v.model(m, v.member.ID == member.ID(p.node.id))
		if l != nil && (context(l) > size || context(l) == size && v.member.Serves()) {
			largest, size = v, context(l)
		}
	}
	for _, v := range p.mu.views {
		consider(v)
	}
	for _, v := range p.mu.departed {
		if p.mu.views[v.member.ID] == nil {
			consider(v)
		}
	}
	if largest == nil || largest.member.Serves() {
		return err
	}
	explained := *asAPIError(m.Name, err)
	explained.Message += fmt.Sprintf(". Node %s has a context of %d tokens but is unavailable (%s); bring it back, or raise --ctx on another node",
		largest.member.Name, size, largest.member.State)
	return &explained
}

// unplaced chooses the error for a prompt that no node is left for: last is the latest
// refusal by a node, if any, and err the scheduler's verdict on the remaining ones.
func (n *Node) unplaced(last, err error) error {
	lost, wasLost := errors.AsType[*lostError](last)
	if _, tooLong := errors.AsType[*scheduler.TooLongError](err); tooLong && wasLost && !faulty(last) {
		return errNoFailover(n.peers.name(lost.node), err)
	}
	return cmp.Or(last, err)
}

// errNoFailover says that a request's node was lost, and why placing it again failed.
func errNoFailover(node string, placing error) *api.Error {
	why := "no other node could take over: " + placing.Error()
	if long, ok := errors.AsType[*scheduler.TooLongError](placing); ok {
		why = fmt.Sprintf("it was the only node with enough context: the request has %d tokens, and the largest remaining context is %d; bring it back, or raise --ctx on another node", long.Tokens, long.Max)
	}
	return api.Busy(http.StatusServiceUnavailable, refusedTerm, "node %s is gone, and %s", node, why)
}

// embedContext is this node's context for embedding or reranking with a model.
func (n *Node) embedContext(m models.Model) int { return n.plannedOffer(m).embedLimit }

// withSmallerEmbedContext lists the nodes, this one included, whose context for embedding
// with a model is below the largest of any serving node.
func (n *Node) withSmallerEmbedContext(m target) (ids []member.ID) {
	if n.peers == nil {
		return nil
	}
	sizes := map[member.ID]int{}
	if m.here {
		sizes[member.ID(n.id)] = n.embedContext(m.Model)
	}
	largest := sizes[member.ID(n.id)]
	n.peers.mu.Lock()
	defer n.peers.mu.Unlock()
	for id, v := range n.peers.mu.views {
		if l := v.model(m, false); l != nil && l.Ready && v.member.Serves() && id != member.ID(n.id) {
			sizes[id] = l.embedContext()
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
