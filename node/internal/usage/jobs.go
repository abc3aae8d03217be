package usage

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"tandem/internal/gain"
	"tandem/internal/presence"
	"tandem/node/internal/fleet"
	"tandem/node/internal/telemetry"
)

const (
	// The requests of jobsKept are replayed, and at most jobsMax of each node.
	jobsKept = 30 * time.Minute
	jobsMax  = 1000
	// promptPause is how soon after a response a program sends its next request.
	promptPause = time.Second
)

// job is a request that this node has received, as a replay needs it.
type job struct {
	gain.Job
	began     time.Time
	key       string
	lastBlock string // of its prompt
	blocks    int
	follows   *job
	followed  bool
	credited  map[string]Gain // what the history has of its effects, by machine
}

func (j *job) ended() time.Time { return j.began.Add(time.Duration(j.Seconds * float64(time.Second))) }

// usable names the machines that could take a request now.
func usable(peers []fleet.Peer) (names []string) {
	for _, p := range peers {
		if can := presence.Of(p.Member.State); (can.Responds || can.CanBeWoken) && p.Load.Paused == "" {
			names = append(names, p.Member.Name)
		}
	}
	slices.Sort(names)
	return names
}

// jobOf returns nil for a request that no single engine served.
func jobOf(r *telemetry.RequestTimeline, usable []string) *job {
	if weights, _ := weightsOf(r); len(weights) > 1 || r.Node == "" || strings.Contains(r.Node, "@") {
		return nil
	}
	t := totalsOf(r)
	j := &job{began: r.Began, key: r.Key, blocks: len(r.Blocks)}
	j.Job = gain.Job{Seconds: r.Seconds, Model: r.Model, Machine: r.Node, Others: survivors(r, usable),
		Prompt: r.PromptTokens, Cached: r.CachedTokens + r.Saved.RemoteTokens, Output: r.CompletionTokens,
		Load: r.LoadSeconds, Prefill: t.PrefillSeconds, Decode: t.DecodeSeconds}
	if saved := r.Saved.SharedSeconds; saved > 0 { // the helper is credited without a replay
		j.Cached += int(float64(r.Saved.SharedTokens) * saved / (saved + j.Prefill))
	}
	j.Overhead = max(0, r.Seconds-r.LoadSeconds-r.QueueSeconds-j.Prefill-j.Decode)
	if j.blocks > 0 {
		j.lastBlock = r.Blocks[j.blocks-1]
	}
	return j
}

// survivors leaves out the machines that a request had to leave, whose failure may not be known yet.
func survivors(r *telemetry.RequestTimeline, usable []string) []string {
	left := map[string]bool{}
	for _, move := range r.Moves {
		left[move.From] = true
	}
	return slices.DeleteFunc(slices.Clone(usable), func(name string) bool { return left[name] })
}

// link finds the job that a client waited for before it sent this one: the last turn of the same
// conversation, or else one of its key that had just ended.
func (j *job) link(earlier []*job, blocks []string) {
	var turn, recent *job
	for _, e := range slices.Backward(earlier) {
		pause := j.began.Sub(e.ended())
		if e.followed || e.key != j.key || pause < -time.Millisecond {
			continue
		}
		if e.blocks > 0 && e.blocks <= len(blocks) && blocks[e.blocks-1] == e.lastBlock {
			turn = e
			break
		}
		if pause < promptPause {
			recent = cmp.Or(recent, e)
		}
	}
	if j.follows = cmp.Or(turn, recent); j.follows != nil {
		j.follows.followed = true
	}
}

// forgetOld drops the jobs beyond the bounds.
func forgetOld(jobs []*job, now time.Time) []*job {
	for len(jobs) > 0 && (len(jobs) > jobsMax || now.Sub(jobs[0].ended()) > jobsKept) {
		jobs[0].follows = nil // or a conversation would keep all its turns in memory
		jobs = jobs[1:]
	}
	return jobs
}

// forReplay gives arrivals in seconds from now, because the clocks of nodes differ.
func forReplay(jobs []*job, now time.Time) []gain.Job {
	list, index := make([]gain.Job, len(jobs)), map[*job]int{}
	for i, j := range jobs {
		index[j] = i + 1
		list[i] = j.Job
		list[i].Arrival = j.began.Sub(now).Seconds()
		list[i].Follows = index[j.follows]
	}
	return list
}

// splitGains are those of a request that several machines served together, which is not replayed. A
// part of a job would have fallen to the others, and a split model needs the memory of its stages.
func splitGains(r *telemetry.RequestTimeline, peers []fleet.Peer) map[string]Gain {
	weights, total := weightsOf(r)
	if len(weights) < 2 {
		return nil
	}
	var needs int64
	if r.Pipeline != nil {
		for _, stage := range r.Pipeline.Stages {
			needs += stage.MemoryBytes
		}
	}
	gains, names := map[string]Gain{}, usable(peers)
	for name, weight := range weights {
		var rest int64
		for _, p := range peers {
			if p.Member.Name != name && slices.Contains(names, p.Member.Name) {
				rest += memoryOf(p)
			}
		}
		if r.Pipeline == nil && weight < total {
			gains[name] = Gain{Seconds: (r.Seconds - r.LoadSeconds) * weight / (total - weight)}
		} else if rest < needs {
			gains[name] = Gain{Failed: 1}
		}
	}
	return gains
}

// slot is the prompt that a server with one slot would still have.
type slot struct {
	blocks []string
	tokens int // with its response
}

// share is the part of a request's cached tokens that the slot has too.
func (s slot) share(r *telemetry.RequestTimeline) float64 {
	if s.tokens == 0 || r.LoadSeconds > 0 || r.CachedTokens == 0 {
		return 0
	}
	common := 0
	for common < min(len(s.blocks), len(r.Blocks)) && s.blocks[common] == r.Blocks[common] {
		common++
	}
	kept := s.tokens
	if common < len(s.blocks) {
		kept = (common + 1) * r.BlockTokens // they may agree in most of the next block
	}
	return min(1, float64(kept)/float64(r.CachedTokens))
}
