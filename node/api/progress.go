package api

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"tandem/node/internal/contract"
)

// placementHeaders are known only once a request is accepted. A stream that began earlier sends
// them as trailers.
var placementHeaders = []string{"X-Tandem-Node", "X-Tandem-Prefill", "X-Tandem-Reason", "X-Tandem-Stages", "X-Tandem-Truncated", warningHeader}

// watch keeps a streamed request from being silent until it is accepted: its stream opens after
// one keep-alive interval, or with the first progress if the client asked for that. Afterwards
// a refusal is an error event. stop must be called before the response is completed.
func (g *generation) watch(ctx context.Context) (_ context.Context, stop func()) {
	if !g.call.stream {
		return ctx, func() {}
	}
	stopped := false
	var timer *time.Timer
	g.mu.Lock() // until timer is set
	timer = time.AfterFunc(g.server.cfg.KeepAlive-g.server.cfg.Now().Sub(g.meter.start), func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		switch {
		case stopped || g.stream != nil:
		case g.openEarly():
			g.stream.beat()
		default:
			timer.Reset(contract.ProgressInterval)
		}
	})
	g.mu.Unlock()
	if g.call.progress {
		ctx, g.progress = contract.WatchProgress(ctx, g.sendProgress)
		ctx = contract.WithNotices(ctx, func(sentence string) {
			g.mu.Lock()
			defer g.mu.Unlock()
			if !stopped && g.stream != nil {
				g.sendStatus(streamStatus{Notice: sentence})
			}
		})
	}
	return ctx, func() {
		timer.Stop()
		g.progress.Stop()
		g.mu.Lock()
		defer g.mu.Unlock()
		stopped = true
	}
}

// openEarly begins the stream of a request that has no output yet. That fixes the model of an alias,
// so it reports false while another model is likely to take over.
func (g *generation) openEarly() bool {
	if a := g.attempt; a != nil && (a.undecidedLocked() || !a.commitLocked()) {
		return false
	}
	if g.stream == nil {
		g.w.Header().Set("Trailer", strings.Join(placementHeaders, ", "))
		g.open(Accepted{Model: g.call.Model, Created: g.meter.start})
	}
	return true
}

// acceptLate completes a stream that openEarly began.
func (g *generation) acceptLate(a Accepted) {
	_ = g.stream.append(func(b []byte) []byte { // a failure shows again at the next event
		g.encoder.accept(a)
		return b
	})
	if g.call.progress {
		g.sendStatus(streamStatus{Headers: pickHeaders(g.w.Header())})
	}
}

func pickHeaders(h http.Header) map[string]string {
	picked := map[string]string{}
	for _, name := range placementHeaders {
		if value := h.Get(name); value != "" {
			picked[name] = value
		}
	}
	return picked
}

// streamStatus is what return_progress adds to an event without text.
type streamStatus struct {
	Prompt  *promptProgress   `json:"prompt_progress,omitempty"`
	Status  string            `json:"status,omitempty"`
	Headers map[string]string `json:"headers,omitempty"`
	// Notice can come between tokens, where older clients would draw a Status over the response.
	Notice string `json:"notice,omitempty"`
}

// promptProgress has llama-server's fields.
type promptProgress struct {
	Total     int   `json:"total"`
	Cache     int   `json:"cache"`
	Processed int   `json:"processed"`
	Ms        int64 `json:"time_ms"`
}

func (g *generation) sendProgress(p contract.Progress) {
	var s streamStatus
	switch p.Phase {
	case contract.PhaseWaking:
		s.Status = "Waking " + p.Node
	case contract.PhaseModel:
		s.Status = fmt.Sprintf("Waiting for %s to make room for %s", p.Node, g.call.Model)
	case contract.PhaseLoading:
		s.Status = fmt.Sprintf("Loading %s on %s", g.call.Model, p.Node)
	case contract.PhaseQueued:
		s.Status = "Waiting for a free slot on " + p.Node
	case contract.PhasePrefill:
		s.Status = fmt.Sprintf("Processing the prompt on %s: %d of %d tokens", readers(p), p.Processed, p.Total)
		if p.LostHelper != "" {
			s.Status += fmt.Sprintf(" (%s no longer helps)", p.LostHelper)
		}
		s.Prompt = &promptProgress{Total: p.Total, Cache: p.Cached, Processed: p.Processed, Ms: p.Elapsed.Milliseconds()}
	default: // of a newer peer
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.stream != nil || g.openEarly() {
		g.sendStatus(s)
	}
}

// readers names the nodes that prefill.
func readers(p contract.Progress) string {
	switch {
	case p.Helper == "":
		return p.Node
	case p.Shared:
		return p.Node + " and " + p.Helper + " together"
	}
	return p.Helper + " for " + p.Node
}

// sendStatus adds the members of s to an event without text.
func (g *generation) sendStatus(s streamStatus) {
	members, _ := marshal(s) // strings and numbers only
	if e, ok := g.encoder.(progressive); ok && string(members) != "{}\n" {
		_ = g.stream.append(func(b []byte) []byte { // a failure shows again at the next event
			b = bytes.TrimSuffix(e.blank(b), []byte("}"+endOfEvent))
			return append(append(append(b, ','), members[1:]...), '\n')
		})
	}
}
