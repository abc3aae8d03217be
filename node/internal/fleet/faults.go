package fleet

import (
	"errors"
	"net/http"
	"time"

	"tandem/cluster/member"
	"tandem/internal/routing"
	"tandem/node/internal/contract"
	"tandem/node/internal/event"
	"tandem/node/internal/reports"
	"tandem/node/internal/rpc"
	"tandem/scheduler"
)

// mark keeps requests from a node for a term.
func (rt *Router) mark(id member.ID, m scheduler.Mark) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if v := rt.mu.views[id]; v != nil {
		v.mark, v.marked = m, time.Now()
	}
}

// RecordFailure counts that a node could not do something, which Target.Key or PrefillKey
// names.
func (rt *Router) RecordFailure(id member.ID, what string) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if rt.mu.views[id] != nil {
		rt.mu.replicas.Failed(routing.Replica{Node: id, Model: what}, time.Now())
	}
}

// RecordSuccess ends that count.
func (rt *Router) RecordSuccess(id member.ID, what string) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	rt.mu.replicas.Succeeded(routing.Replica{Node: id, Model: what})
}

// RecordRefusal notes that a node did not take a request for a model, or lost it.
func (rt *Router) RecordRefusal(node member.ID, m reports.Target, err error) {
	if !rt.fleet.mesh.IsOpen() {
		return
	}
	var known *contract.Error
	switch {
	case rpc.IsPaused(err): // a mark would also keep others from fetching its KV
	case rpc.IsNodeFault(err), rpc.IsRemoved(err): // these concern one model, and a mark all
		rt.RecordFailure(node, m.Key())
	case errors.As(rpc.Refusal("", err), &known) && known.Status == http.StatusTooManyRequests:
		rt.mark(node, scheduler.Mark{Kind: scheduler.Full, Term: routing.FullTerm})
	default:
		rt.mark(node, scheduler.Mark{Kind: scheduler.Refused, Term: RefusalBackoff})
	}
	rt.env.Events.Emit(event.RequestRefused{Node: rt.fleet.Name(node), Reason: err.Error()})
}
