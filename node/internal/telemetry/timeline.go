package telemetry

import (
	"cmp"
	"sync"
	"time"

	"tandem/internal/reason"
	"tandem/internal/story"
	"tandem/node/internal/contract"
	"tandem/node/internal/event"
)

// Bounds of what is remembered of requests.
const (
	timelinesKept = contract.MaxRecentRequests
	// timelinesOpen is how many requests that have not ended here are remembered; more
	// run only on behalf of other nodes, whose ends are not told.
	timelinesOpen = 1024
	// movesKept is how many transfers and moves of one request are remembered.
	movesKept = 16
)

// RequestTimeline is one request after its end: how long each part took, which way
// its KV came, and why.
type RequestTimeline struct {
	Seq      uint64    `json:"seq"` // rises by one with each request that ended on this node
	ID       string    `json:"id"`
	Endpoint string    `json:"endpoint"`
	Model    string    `json:"model"`
	Outcome  string    `json:"outcome"`
	Status   int       `json:"status"`
	Error    string    `json:"error_code,omitempty"`
	Began    time.Time `json:"began"`
	Key      string    `json:"key,omitempty"` // label of the API key
	App      string    `json:"app,omitempty"` // from its User-Agent

	Refused story.Refusal `json:"refused,omitzero"`

	Node    string `json:"node,omitempty"`    // that answered; "": it was refused
	Prefill string `json:"prefill,omitempty"` // the node that computed most of the prompt, or "local"
	Reason  string `json:"reason,omitempty"`  // why there
	Warning string `json:"warning,omitempty"` // the value of X-Tandem-Warning
	// Miss says where the prompt diverged from the earlier one of its conversation, if that cost a prefill.
	Miss string `json:"cache_miss,omitempty"`

	Pipeline *contract.Pipeline `json:"pipeline,omitempty"` // on which it started, if the model is split
	Split    *contract.Split    `json:"-"`                  // of the inputs to embed or rerank

	NoDiskCache bool `json:"-"`

	// BlockTokens and Blocks tell which beginnings of prompts are equal, so that a simulator
	// can play them again. Names say nothing of what they stand for.
	BlockTokens int      `json:"block_tokens,omitempty"`
	Blocks      []string `json:"blocks,omitempty"`

	PromptTokens     int `json:"prompt_tokens"`
	CachedTokens     int `json:"cached_tokens"`
	CompletionTokens int `json:"completion_tokens"`
	DraftTokens      int `json:"draft_tokens,omitempty"`
	AcceptedTokens   int `json:"draft_tokens_accepted,omitempty"`
	OverruledTokens  int `json:"overruled_tokens,omitempty"`

	Seconds     float64 `json:"seconds"`
	TTFTSeconds float64 `json:"ttft_seconds"`
	// Parts of Seconds, as the node that answered measured them.
	LoadSeconds    float64 `json:"load_seconds"`
	QueueSeconds   float64 `json:"queue_seconds"` // with the blocks that came meanwhile
	PrefillSeconds float64 `json:"prefill_seconds"`
	DecodeSeconds  float64 `json:"decode_seconds"`

	Saved contract.Savings `json:"saved,omitzero"`

	Ways    []event.KVWay        `json:"ways,omitempty"`    // how the KV could have come; the first was taken
	Fetches []KVFetch            `json:"fetches,omitempty"` // transfers of KV to this node
	Moves   []event.RequestMoved `json:"moves,omitempty"`   // to other nodes, after the loss of one

	// Story says what happened, where Reason and Ways are the plan. Older nodes send none.
	Story *story.Story `json:"story,omitempty"`

	journal *story.Journal // until the request ends
	why     *reason.Reason // likewise
	choices int
}

// KVFetch is one transfer of KV blocks, and when it ended.
type KVFetch struct {
	Ended time.Time `json:"ended"`
	event.KVMoved
}

// Timelines puts requests together from the events of this node. What a node does on
// behalf of another one is in the timeline there, but for transfers of KV.
type Timelines struct {
	node  string // this node's name
	now   func() time.Time
	ended func(*RequestTimeline) // called without the lock; nil: nobody wants to know
	moved func(KVFetch)          // called without the lock; nil: nobody wants to know

	mu struct {
		sync.Mutex
		open  map[string]*RequestTimeline
		order []string // keys of open, oldest first, with some that have ended
		seq   uint64
		past  []*RequestTimeline // a ring; the request with number seq is at seq % timelinesKept
	}
}

// NewTimelines passes finished requests on to record, and with transfers to tracer, which may be nil.
func NewTimelines(node string, tracer *Tracer, record func(*RequestTimeline)) *Timelines {
	t := newTimelines(time.Now)
	t.node = node
	t.ended = record
	if tracer != nil {
		t.moved = tracer.moved
		t.ended = func(r *RequestTimeline) {
			record(r)
			tracer.ended(r)
		}
	}
	return t
}

func newTimelines(now func() time.Time) *Timelines {
	t := &Timelines{now: now}
	t.mu.open = map[string]*RequestTimeline{}
	t.mu.past = make([]*RequestTimeline, timelinesKept)
	return t
}

// Listen is a listener of events.
func (t *Timelines) Listen(e event.Event) {
	switch e := e.(type) {
	case event.RequestPlaced:
		t.note(e.ID, func(r *RequestTimeline) {
			r.Node, r.Prefill, r.Reason, r.BlockTokens, r.Blocks = e.Decode, e.Prefill, e.Reason, e.BlockTokens, e.Blocks
			r.Pipeline = e.Pipeline
			r.why = e.Why
			r.choices = e.Choices
		})
	case event.PrefixMissed:
		t.note(e.ID, func(r *RequestTimeline) { r.Miss = e.Reason })
	case event.KVWayChosen:
		t.note(e.ID, func(r *RequestTimeline) { r.Ways = e.Ways })
	case event.RequestMoved:
		t.note(e.ID, func(r *RequestTimeline) {
			if r.Node = e.To; len(r.Moves) < movesKept {
				r.Moves = append(r.Moves, e)
			}
		})
	case event.KVMoved:
		f := KVFetch{Ended: t.now(), KVMoved: e}
		t.note(e.ID, func(r *RequestTimeline) {
			if len(r.Fetches) < movesKept {
				r.Fetches = append(r.Fetches, f)
			}
		})
		if t.moved != nil {
			t.moved(f)
		}
	case event.RequestFinished:
		t.finish(e)
	}
}

// note changes the timeline of a request that runs.
func (t *Timelines) note(id string, change func(*RequestTimeline)) {
	if id == "" {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	r := t.mu.open[id]
	if r == nil {
		r = &RequestTimeline{ID: id}
		t.mu.open[id] = r
		t.mu.order = append(t.mu.order, id)
		t.forgetLocked()
	}
	change(r)
}

// forgetLocked drops the oldest of too many, and names of those that have ended.
func (t *Timelines) forgetLocked() {
	for len(t.mu.open) > timelinesOpen || len(t.mu.order) > 2*timelinesOpen {
		delete(t.mu.open, t.mu.order[0])
		t.mu.order = t.mu.order[1:]
	}
}

func (t *Timelines) finish(e event.RequestFinished) {
	t.mu.Lock()
	r := t.mu.open[e.ID]
	if r == nil {
		r = &RequestTimeline{ID: e.ID}
	}
	delete(t.mu.open, e.ID)
	t.mu.seq++
	r.Seq, r.Endpoint, r.Model, r.Outcome, r.Status = t.mu.seq, e.Endpoint, e.Model, e.Outcome, e.Status
	r.Began = t.now().Add(-seconds(e.Seconds))
	r.PromptTokens, r.CachedTokens, r.CompletionTokens = e.PromptTokens, e.CachedTokens, e.CompletionTokens
	r.Node, r.Reason = cmp.Or(r.Node, e.Node), cmp.Or(r.Reason, e.Reason)
	r.why = cmp.Or(r.why, e.Why)
	r.Key, r.Saved, r.Split, r.NoDiskCache = e.Key, e.Saved, e.Split, e.NoDiskCache
	r.DraftTokens, r.AcceptedTokens = e.DraftTokens, e.AcceptedTokens
	r.OverruledTokens = e.OverruledTokens
	r.App = e.App
	r.Refused = e.Refused
	r.Seconds, r.TTFTSeconds, r.Warning, r.Error = e.Seconds, e.TTFT, e.Warning, e.Error
	r.LoadSeconds, r.QueueSeconds, r.PrefillSeconds, r.DecodeSeconds = e.Load, e.Queue, e.Prefill, e.Decode
	r.EnsureStory(t.node)
	if r.Story.Reading == story.ReadRemote {
		r.Prefill = cmp.Or(r.Story.Reader, r.Prefill)
	} else if r.Prefill != "" { // the planned node did not deliver
		r.Prefill = "local"
	}
	t.mu.past[r.Seq%timelinesKept] = r
	t.mu.Unlock()
	if t.ended != nil {
		t.ended(r)
	}
}

// Recent lists at most limit requests with numbers above after, the oldest first. Of
// more than that the newest are given. A timeline that has ended is not changed.
func (t *Timelines) Recent(after uint64, limit int) RecentRequests {
	t.mu.Lock()
	defer t.mu.Unlock()
	last := t.mu.seq
	first := max(after, last-min(last, uint64(min(limit, timelinesKept))))
	out := RecentRequests{Last: last, Requests: []*RequestTimeline{}}
	for seq := first + 1; seq <= last; seq++ {
		out.Requests = append(out.Requests, t.mu.past[seq%timelinesKept])
	}
	return out
}

// Restore takes over the requests of an earlier process, the oldest first. Call it before any other ends.
func (t *Timelines) Restore(requests []*RequestTimeline) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, r := range requests {
		if r != nil {
			t.mu.seq++
			r.Seq = t.mu.seq
			r.EnsureStory(t.node)
			t.mu.past[r.Seq%timelinesKept] = r
		}
	}
}

// RecentRequests are requests that ended on a node, the oldest first.
type RecentRequests struct {
	Last     uint64             `json:"last"` // number of the last one; for the next question
	Requests []*RequestTimeline `json:"requests"`
}

func seconds(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }
