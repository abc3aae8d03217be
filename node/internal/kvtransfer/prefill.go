package kvtransfer

import (
	"context"
	"errors"
	"io"
	"net/http"

	"tandem/kvstore"
	"tandem/kvstore/block"
	"tandem/node/engine"
	"tandem/node/internal/contract"
	"tandem/node/internal/rpc"
	"tandem/xfer"
)

// ServicePrefill computes a prompt for another node, which pulls its blocks meanwhile.
const ServicePrefill = "kv/prefill"

// PrefillRequest asks for the KV of the first tokens of a prompt.
type PrefillRequest struct {
	Model       string            `json:"model"`
	Digest      string            `json:"digest"` // of the model's file
	Fingerprint block.Fingerprint `json:"fingerprint"`
	Label       string            `json:"label"`
	Salt        string            `json:"salt,omitempty"`
	Priority    int               `json:"priority,omitempty"`
	Tokens      []engine.Token    `json:"tokens"`
	NoDiskCache bool              `json:"no_disk_cache,omitempty"`
	ToolStep    bool              `json:"tool_step,omitempty"`
	Ticket      uint64            `json:"ticket,omitempty"` // names the sequence in load reports
}

// PrefillResponse is one message of the node that computes: accepted or refused, and at
// the end done.
type PrefillResponse struct {
	Accepted bool         `json:"accepted,omitempty"`
	Refused  string       `json:"refused,omitempty"`
	Outcome  xfer.Outcome `json:"outcome,omitempty"` // with Refused: what kind of refusal it is
	Done     bool         `json:"done,omitempty"`
}

// RefusedPrefill says why a prompt is not computed here.
func RefusedPrefill(err error) PrefillResponse {
	part := PrefillResponse{Refused: err.Error(), Outcome: xfer.PullRefused}
	var known *xfer.PullError
	var said *contract.Error
	switch {
	case errors.As(err, &known):
		part.Refused, part.Outcome = known.Err.Error(), known.Outcome
	case errors.As(rpc.Refusal("", err), &said) && (said.Status == http.StatusTooManyRequests || said.Status == http.StatusServiceUnavailable):
		part.Outcome = xfer.PullBusy
	}
	return part
}

// computeThere has the prompt of a way computed by its source until ctx ends.
// accepted is called once, when that has begun, or there is an error.
func (tr *Transfers) computeThere(ctx context.Context, w *kvWay, accepted func()) error {
	s, err := tr.mesh.Link.OpenBound(ctx, w.fetch.From, rpc.NoDiskService(ServicePrefill, w.retention == kvstore.RAMOnly))
	if err != nil {
		return err
	}
	defer s.Close()
	tokens := w.tokens[:min(len(w.tokens), w.Tokens()+1)] // its last token is computed for the logits
	if err := rpc.WriteJSON(s, PrefillRequest{Model: w.model.Name, Digest: w.model.Digest, Fingerprint: w.kept.Fingerprint, Label: w.label, Salt: w.tenant, Tokens: tokens,
		NoDiskCache: w.retention == kvstore.RAMOnly, ToolStep: w.toolStep, Priority: w.priority, Ticket: w.reserved.Ticket}); err != nil {
		return err
	}
	return followPrefill(s, accepted)
}

// followPrefill reads what the node that computes says: that it begins, and then that
// it has done so.
func followPrefill(r io.Reader, accepted func()) error {
	for begun := false; ; {
		var part PrefillResponse
		err := rpc.ReadJSON(r, rpc.ResponseMax, &part)
		switch {
		case err != nil:
			return err
		case part.Refused != "":
			if !part.Outcome.Said() {
				part.Outcome = xfer.PullRefused
			}
			return &xfer.PullError{Outcome: part.Outcome, Err: errors.New(part.Refused)}
		case part.Accepted && !begun:
			begun = true
			accepted()
		case part.Done && begun:
			return nil
		default:
			return errors.New("it sent an unexpected message")
		}
	}
}

// AwaitPrefill records that this node waits for a remote prefill, until done is called. Call
// it before sending the order: the order that would close a cycle is then always declined.
func (tr *Transfers) AwaitPrefill() (done func()) {
	tr.prefillWaits.Add(1)
	return func() { tr.prefillWaits.Add(-1) }
}

// AwaitedPrefills counts the remote prefills that this node is waiting for.
func (tr *Transfers) AwaitedPrefills() int { return int(tr.prefillWaits.Load()) }
