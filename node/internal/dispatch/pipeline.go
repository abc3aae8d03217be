package dispatch

import (
	"cmp"
	"errors"
	"net/http"
	"slices"
	"strings"
	"time"

	"tandem/cluster/member"
	"tandem/internal/reason"
	"tandem/node/internal/contract"
	"tandem/node/internal/fleet"
	"tandem/node/internal/reports"
	"tandem/node/internal/rpc"
	"tandem/node/internal/runner"
)

// replanTime is how long a response waits for some head to begin a new pipeline. With the 3.5 s
// in which a silent node is noticed, a client learns within 10 s that there is none. A load
// that has begun may take longer.
const replanTime = 4 * time.Second

// handoversMax is how often that wait begins again because the head has changed.
const handoversMax = 2

// head returns the node that leads a model, if the model is split.
func (dp *Dispatcher) head(m reports.Target) (member.ID, bool) {
	if dp.runner.Splitter == nil {
		return "", false
	}
	return dp.runner.Splitter.Head(m)
}

// headMoved reports whether the head of a split model refused a request because another node
// leads it now, or will. Nodes agree on the new head only once their reports have arrived.
func (dp *Dispatcher) headMoved(m reports.Target, refusal error) bool {
	if _, split := dp.head(m); !split || refusal == nil {
		return false
	}
	_, lost := errors.AsType[*rpc.LostError](refusal)
	return lost && !rpc.IsNodeFault(refusal) || contract.IsNotHead(refusal)
}

// placeOnHead is the only placement of a split model.
func (dp *Dispatcher) placeOnHead(m reports.Target, head member.ID, exclude []member.ID) (Placement, error) {
	name := dp.fleet.Name(head)
	if slices.Contains(exclude, head) {
		return Placement{}, contract.Busy(http.StatusServiceUnavailable, time.Second, "the pipeline of %s on %s is unavailable; try again", m.Name, name)
	}
	return Placement{node: head, Local: head == member.ID(dp.env.ID), Decode: name, Prefill: "local", Reason: reason.Reason{Node: name, Factor: reason.PipelineHead}}, nil
}

// runsOn records the pipeline, if any, that has admitted the request.
func (p *Placement) runsOn(d *contract.Pipeline) {
	if d != nil && p.Pipeline == nil {
		layout, _, _ := strings.Cut(d.Reason, "; ") // the rejected alternative is in the status
		p.Pipeline = d
		p.Reason.Remark("%s", layout)
	}
}

func pipelineOf(loaded *runner.Model) *contract.Pipeline {
	if loaded.Pipeline == nil {
		return nil
	}
	return loaded.Pipeline.Describe()
}

// failoverTimeout bounds the search for a node that continues the response.
func (r *relay) failoverTimeout() time.Duration {
	if r.place.Pipeline != nil {
		return min(replanTime, r.dispatcher.FailoverTimeout)
	}
	return r.dispatcher.FailoverTimeout
}

// errNoPipeline ends a response whose pipeline is lost. refusal is the last one of a head, if any
// was found, and unplaced why none is found now.
func (r *relay) errNoPipeline(refusal, unplaced error) error {
	why := cmp.Or(refusal, unplaced).Error()
	fileRemains := r.use.model.Local || len(r.dispatcher.fleet.Holders(r.use.model)) > 0
	if said, ok := errors.AsType[rpc.DeclinedError](refusal); ok {
		why = string(said)
	} else if refusal == nil && !fileRemains {
		why = "no remaining node has the model's file; `tandem pull` on a second node lets that one take over"
	}
	return contract.Busy(http.StatusServiceUnavailable, fleet.RefusalBackoff, "the pipeline (%s) lost a node and cannot continue: %s", r.place.Pipeline.Header(), why)
}
