package upstream

import (
	"context"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"tandem/cluster/member"
	"tandem/internal/routing"
	"tandem/node/chat"
	"tandem/node/internal/contract"
)

// Only requests measure a server, so one that was slow once would never get another. The entry node
// therefore sends short requests of its own to a slow replica that it keeps passing over. It also
// measures new replicas before it risks a long prompt on one.
const (
	// A replica is probed after probePasses requests went elsewhere, and at most every probePause. The
	// pause grows by probeBackoff each time, up to probePauseMax, until the replica's speed changes.
	probePasses   = 8
	probePause    = 10 * time.Second
	probeBackoff  = 4
	probePauseMax = 3 * time.Hour

	probeWords   = 512
	probeOutput  = 8 // tokens
	probeTimeout = 5 * time.Minute
)

// probing is the state of one replica's probes.
type probing struct {
	running  bool
	passes   int           // since its last request or probe
	probed   time.Time     // when the last one ended
	pause    time.Duration // before the next one
	probedMs float64       // its typicalMs before the last one
}

func (u *Upstreams) probingLocked(id member.ID) *probing {
	if u.mu.probes[id] == nil {
		u.mu.probes[id] = &probing{}
	}
	return u.mu.probes[id]
}

// typicalMs is the time of a small request, by which replicas are compared; 0: it is not measured.
func typicalMs(load contract.UpstreamLoad) float64 {
	const response = 64
	if load.PrefillRate <= 0 {
		return response * load.TokenMs
	}
	return probeWords*1000/load.PrefillRate + response*load.TokenMs
}

// probeLocked notes a choice, and probes the replicas for which that is due.
func (rt *Route) probeLocked(c *choice) {
	u, now := rt.upstreams, time.Now()
	for i := range c.replicas {
		r := &c.replicas[i]
		t := r.probes
		if t.passes++; r == c.replica {
			t.passes = 0
		}
		if r == c.replica || !r.isIdle() || !r.seemsSlow(c) {
			continue
		}
		ms := typicalMs(r.load)
		if changed := ms > t.probedMs*clearly; changed {
			t.pause = 0
		}
		unused := min(now.Sub(t.probed), now.Sub(u.mu.replicas.LastEnd(r.key())))
		neglected := t.passes >= probePasses && unused >= max(t.pause, probePause)
		maybeLoaded := r.load.Unconfirmed && t.pause == 0
		if neglected || maybeLoaded {
			t.probedMs = ms
			t.pause = min(max(t.pause, probePause)*probeBackoff, probePauseMax)
			u.startProbeLocked(r)
		}
	}
}

// measureLocked probes the replicas that were never measured, if a job is long beside a probe.
func (rt *Route) measureLocked(j *job) {
	if j.Tokens <= routing.BatchTokens {
		return
	}
	for _, r := range rt.replicasLocked(nil, nil) {
		unknown := r.load.PrefillRate == 0 && r.probes.probed.IsZero()
		if unknown && r.model.Loaded && r.isIdle() {
			rt.upstreams.startProbeLocked(&r)
		}
	}
}

// isMeasuring reports whether the replica's first figures are about to come.
func (r *replica) isMeasuring() bool { return r.probes.running && r.load.PrefillRate == 0 }

// measuring lists such replicas, unless no other could take a request.
func (rt *Route) measuring(replicas []replica) (ids []member.ID) {
	others := rt.native != nil
	for i := range replicas {
		if r := &replicas[i]; r.isMeasuring() {
			ids = append(ids, r.id())
		} else if r.problem() == "" {
			others = true
		}
	}
	if !others {
		return nil
	}
	return ids
}

func (u *Upstreams) startProbeLocked(r *replica) {
	target, t := r.offer, r.probes
	t.running = true
	u.env.Go(func() { u.probe(target, t) })
}

// isIdle reports whether a probe would disturb no request, and wake no node.
func (r *replica) isIdle() bool {
	return r.problem() == "" && r.listed && r.figures().Running == 0 && !r.probes.running
}

// seemsSlow reports whether the replica's measurements may be why another one was chosen.
func (r *replica) seemsSlow(c *choice) bool {
	ms := typicalMs(r.load)
	if c.replica == nil { // tandem's own engines have no comparable figure
		return ms > 0
	}
	return slices.ContainsFunc(c.replicas, func(other replica) bool {
		otherMs := typicalMs(other.load)
		return otherMs > 0 && ms > otherMs*clearly
	})
}

// probe sends two requests, since the first may have to load the model.
func (u *Upstreams) probe(o offer, t *probing) {
	ctx, cancel := context.WithTimeout(u.env.Stopping, probeTimeout)
	defer cancel()
	for range 2 {
		j := newJob(opGenerate, probeRequest(o.model.Name))
		j.Upstream, j.Model, j.Probe, j.Given = o.Name, o.model.Name, true, []string{} // with the server's sampling defaults
		if _, err := u.send(ctx, o.node, &j.call, discard{}); err != nil {
			u.env.Log.Debug("the probe of an upstream failed", "upstream", o.label(), "error", codeOf(err))
			break
		}
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	t.running, t.passes, t.probed = false, 0, time.Now()
}

// probeRequest has a prompt that no cache holds, of words that are one token in any vocabulary.
func probeRequest(model string) *contract.Request {
	common := strings.Fields("the and for you not are all any can had her was one our out day get has him how")
	words := make([]string, probeWords)
	for i := range words {
		words[i] = common[rand.IntN(len(common))]
	}
	r := &contract.Request{Model: model, Messages: []chat.Message{{Role: "user", Content: strings.Join(words, " ")}}, N: 1, MaxTokens: probeOutput}
	r.Sampling.TopLogprobs = -1
	return r
}

type discard struct{}

func (discard) Accepted(contract.Accepted)        {}
func (discard) Delta(int, contract.Delta) error   { return nil }
func (discard) Finish(int, contract.Finish) error { return nil }
