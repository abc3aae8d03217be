package sim

import (
	"time"

	"tandem/scheduler"
)

// sharedPrefill is the three lines of work on a prompt that two nodes share: the helper's layers, the
// link, and those of the task's node. A request for the helper ends it, and waits for no chunk.
type sharedPrefill struct {
	scheduler.Share
	helper            *node
	taken             int           // the helper's count of tasks at the beginning
	computed, arrived time.Duration // when the last chunk left the helper's engine, and the link
}

// planShare notes a shared prefill that the scheduler has chosen.
func (s *sim) planShare(t *task, d scheduler.Decision) {
	if len(d.Shares) > 0 && d.Ways[0].Kind == scheduler.Shared {
		helper := s.nodes[placeOf(d.Shares[0].Helper)]
		t.shared = &sharedPrefill{Share: d.Shares[0], helper: helper, taken: helper.taken}
	}
}

// sharedStep starts the step of n.pieces together with a helper. False: the node computes it alone.
func (n *node) sharedStep() bool {
	for _, t := range n.running {
		if t.shared != nil && (len(n.pieces)+len(n.decoding) > 1 || !t.shared.helperIsFree(t)) {
			t.shared = nil
		}
	}
	p := &n.pieces[0]
	t, sh, o := p.t, p.t.shared, &n.s.o
	if sh == nil {
		return false
	}
	helper, share := sh.helper, float64(sh.Cut)/float64(o.Sharing.Layers)
	bps := min(n.spec.LinkBps, helper.spec.LinkBps)
	if helper.helps != t {
		helper.helps = t
		n.s.result.Shared++
		sh.computed = n.s.now + o.RTT + milliseconds(helper.prefixMs(t, share, bps))
	}
	p.tokens = min(p.tokens, sh.Chunk)
	whole := func(on *node) float64 {
		return on.computeMs(p.tokens, 0, on.spec.Engine.attentionMs(t.have, p.tokens), 0)
	}
	bytes := float64(p.tokens) * (4*float64(o.Sharing.Width) + share*float64(o.BytesPerToken))
	front := milliseconds(share * whole(helper))
	sh.computed += front
	sh.arrived = max(sh.arrived, sh.computed) + milliseconds(bytes/bps*1000)
	helper.busyTime += front
	helper.prefillTime += front
	n.s.result.BytesMoved += bytes
	n.start(1, max(0, sh.arrived-n.s.now)+milliseconds((1-share)*whole(n)+bytes/n.spec.HostBps*1000))
	return true
}

func (sh *sharedPrefill) helperIsFree(t *task) bool {
	h := sh.helper
	other := h.helps != nil && h.helps != t && h.helps.shared != nil && !h.helps.gone && h.helps.prefills()
	return h.serves(h.s.now) && h.taken == sh.taken && len(h.running)+len(h.queue)+len(h.waiting) == 0 && !other
}

// prefixMs is how long a helper takes to fetch or compute what a task had cached.
func (n *node) prefixMs(t *task, share, bps float64) float64 {
	held := min(t.tokensOf(n.holding(t.blocks).Run), t.have)
	computeMs := n.prefillMs(held, t.have)
	if fetchMs := float64((t.have-held)*n.s.o.BytesPerToken) / bps * 1000; fetchMs < computeMs {
		return fetchMs
	}
	return share * computeMs
}
