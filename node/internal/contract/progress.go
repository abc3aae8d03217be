package contract

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// Phase is what a request waits for before its first token.
type Phase string

// The phases, in their usual order.
const (
	PhaseWaking  Phase = "waking"  // its node sleeps
	PhaseModel   Phase = "model"   // other models hold the memory
	PhaseLoading Phase = "loading" // the model is being loaded
	PhaseQueued  Phase = "queued"  // all slots are taken
	PhasePrefill Phase = "prefill"
)

// Progress is the state of a request before its first token. Peers exchange it.
type Progress struct {
	Phase Phase  `json:"phase"`
	Node  string `json:"node"`

	// Of the prompt's Total tokens, Processed have their KV, and Cached of those needed no prefill.
	Total     int           `json:"total,omitempty"`
	Processed int           `json:"processed,omitempty"`
	Cached    int           `json:"cached,omitempty"`
	Elapsed   time.Duration `json:"elapsed,omitempty"` // since prefill began

	// Helper is another node that prefills: together with Node if Shared, and otherwise in its place.
	Helper string `json:"helper,omitempty"`
	Shared bool   `json:"shared,omitempty"`
	// LostHelper has ended its help early.
	LostHelper string `json:"lost_helper,omitempty"`
}

// ProgressInterval is how often progress is sampled.
const ProgressInterval = 500 * time.Millisecond

type progressKey struct{}

// ProgressWatch samples the progress of one request. A nil watch does nothing.
type ProgressWatch struct {
	report  func(Progress)
	source  atomic.Pointer[func() Progress]
	last    Progress
	stopped atomic.Bool
	stop    chan struct{}
	sampler sync.WaitGroup
}

// WatchProgress calls report, one call at a time, whenever the progress of the request that runs
// under the returned context has changed. The caller must call Stop.
func WatchProgress(ctx context.Context, report func(Progress)) (context.Context, *ProgressWatch) {
	w := &ProgressWatch{report: report, stop: make(chan struct{})}
	w.sampler.Go(func() {
		tick := time.NewTicker(ProgressInterval)
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
				w.sample()
			case <-w.stop:
				return
			}
		}
	})
	return context.WithValue(ctx, progressKey{}, w), w
}

// ProgressOf returns the watch of a request, or nil if nobody wants its progress any more.
func ProgressOf(ctx context.Context) *ProgressWatch {
	if w, _ := ctx.Value(progressKey{}).(*ProgressWatch); w != nil && !w.stopped.Load() {
		return w
	}
	return nil
}

// Follow sets the source of the samples. It must not block; nil means that nothing is known.
func (w *ProgressWatch) Follow(source func() Progress) {
	if w != nil {
		w.source.Store(&source)
	}
}

func (w *ProgressWatch) sample() {
	source := w.source.Load()
	if source == nil || *source == nil {
		return
	}
	if p := (*source)(); p != w.last {
		w.last = p
		w.report(p)
	}
}

// Stop ends the reports and waits for one that is under way. It reports whether this call did that.
func (w *ProgressWatch) Stop() bool {
	if w == nil || w.stopped.Swap(true) {
		return false
	}
	close(w.stop)
	w.sampler.Wait()
	return true
}

// Finish is Stop after a last sample. It is called before the first token is passed on.
func (w *ProgressWatch) Finish() {
	if w.Stop() {
		w.sample()
	}
}

type noticeKey struct{}

// WithNotices passes the sentences of Notify to tell, which any goroutine may call.
func WithNotices(ctx context.Context, tell func(string)) context.Context {
	return context.WithValue(ctx, noticeKey{}, tell)
}

// Notify tells a client that asked for progress why its response pauses, also after the first token.
func Notify(ctx context.Context, sentence string) {
	if tell, ok := ctx.Value(noticeKey{}).(func(string)); ok {
		tell(sentence)
	}
}
