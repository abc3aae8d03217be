package dispatch

import (
	"context"
	"errors"
	"io"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/internal/story"
	"tandem/node/engine"
	"tandem/node/internal/contract"
	"tandem/node/internal/kvcache"
	"tandem/node/internal/rpc"
)

// recorder writes the attempts of one choice to its request's journal. It belongs to the relay.
type recorder struct {
	journal *story.Journal // nil for all choices but the first
	attempt story.Attempt
	open    bool
}

// begin starts the attempt of a node that has accepted the choice.
func (r *recorder) begin(place *Placement) {
	r.end("")
	r.open = r.journal != nil
	r.attempt = story.Attempt{Machine: place.Decode, Began: place.asked, Parts: place.Pipeline.Parts()}
	if place.Prefill != "local" {
		r.attempt.Peer = place.Prefill
	}
}

// observe takes the outcome of each call of current.Next.
func (r *recorder) observe(current answer, err error) {
	if !r.open {
		return
	}
	a, now := &r.attempt, time.Now()
	if a.Read.IsZero() {
		measurePrompt(a, current)
		if err == nil || errors.Is(err, io.EOF) {
			a.Read = now
		}
	}
	if err == nil {
		a.Written++
		a.Wrote = now
	}
}

func (r *recorder) end(loss story.Loss) {
	if r.open {
		r.open = false
		r.attempt.Loss = loss
		r.journal.AddAttempt(r.attempt)
	}
}

func measurePrompt(a *story.Attempt, current answer) {
	switch current := current.(type) {
	case *localAnswer:
		a.KV = current.kv()
	case *remoteAnswer:
		a.KV = current.kv
		a.Load = current.load
		a.ModelWait = current.modelWait
	}
	result := current.Result()
	a.Queue = result.Queue
	a.Prefill = result.Prefill
	a.Prompt = result.PromptTokens
	saved := current.Saved()
	saved.RemoteTokens = result.ElsewhereTokens // the oldest peers send no savings
	saved.Apportion(a, result.CachedTokens-result.ElsewhereTokens)
	if a.KV.Source == "" && result.RestoredTokens <= a.Fetched+a.Remote {
		a.KV.Source = story.Slot
	}
}

// kv says how the sequence has got the KV of its prompt so far.
func (s *movable) kv() story.KV {
	kv := s.blocks.Facts()
	_, hadSlot := s.Prefill()
	kv.Queued = !hadSlot
	return kv
}

func lossOf(lost *rpc.LostError, place *Placement) story.Loss {
	_, crashed := errors.AsType[*engine.CrashError](lost)
	said, declined := errors.AsType[rpc.DeclinedError](lost)
	paused := errors.Is(lost, engine.ErrHandedOver)
	switch {
	case said == rpc.MovedStopping:
		return story.Stopped
	case !crashed && !declined && !paused && !lost.EngineFailed:
		return story.Unreachable
	case place.Pipeline != nil:
		return story.LostStage
	case paused:
		return story.Paused
	}
	return story.Failed
}

// nameGoneStages records which machines of a broken pipeline are missing. The stage that the head
// blames at once may be only a neighbour of those.
func (r *relay) nameGoneStages(broken *contract.Pipeline) {
	peers := r.dispatcher.fleet.Connected()
	var gone []string
	for _, s := range broken.Stages {
		peer, connected := peers[member.ID(s.NodeID)]
		missing := s.NodeID != r.dispatcher.env.ID && (!connected || !peer.Member.Available())
		if missing && !slices.Contains(gone, s.Node) {
			gone = append(gone, s.Node)
		}
	}
	r.record.journal.NameGone(gone)
}

// recordUnadmitted notes the time at a node that did not begin the request.
func recordUnadmitted(ctx context.Context, node string, asked time.Time, err error) {
	d := story.Delay{Machine: node, Kind: story.Waiting, Text: "waiting", Began: asked}
	if _, moved := errors.AsType[*requeued](err); !moved && ctx.Err() == nil {
		d.Text = "asked in vain"
		d.Failed = true
	}
	story.JournalOf(ctx).AddDelay(d)
}

// recordLease notes the wait for this node's engine. lease is nil if it never came.
func (dp *Dispatcher) recordLease(ctx context.Context, asked time.Time, lease *engine.Lease) {
	journal, self := story.JournalOf(ctx), dp.env.Config.Name
	if lease == nil {
		journal.AddDelay(story.Delay{Machine: self, Kind: story.Loading, Text: "waiting for the model", Began: asked, Failed: ctx.Err() == nil})
		return
	}
	loading := time.Now().Add(-lease.LoadTime())
	journal.AddDelay(story.Delay{Machine: self, Kind: story.Waiting, Text: story.WaitingForMemory, Began: asked, Ended: loading})
	if lease.LoadTime() > 0 {
		journal.AddDelay(story.Delay{Machine: self, Kind: story.Loading, Text: story.LoadingModel, Began: loading})
	}
}

// logServed notes work for a request that another node has received, and so has in its records.
func (dp *Dispatcher) logServed(id, model string) {
	if !kvcache.Internal(id) {
		dp.env.Log.Info("request_served", "id", id, "model", model)
	}
}
