package runner

import (
	"fmt"
	"sync"

	"tandem/node/engine"
)

// draftFaults is what a model file does without since its engine crashed in a step with drafts:
// first the multi-token prediction head, then all drafts. It lasts until the node restarts.
type draftFaults struct {
	mu           sync.Mutex
	head, drafts string // the crash that ruled them out; "": none did
}

// record takes note of a crash of an engine that had a head, or not.
func (f *draftFaults) record(crash *engine.CrashError, hadHead bool) {
	if !crash.Drafting || crash.Kind == engine.CrashKilled {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	why := fmt.Sprintf("the engine failed in a step with drafts (%s)", crash.Detail)
	if hadHead {
		f.head = why
	} else {
		f.drafts = why
	}
}

// reasons says why the head and why all drafts are off; "" if they are not.
func (f *draftFaults) reasons() (head, drafts string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.head, f.drafts
}

// restrict takes what has failed out of the options of a load.
func (f *draftFaults) restrict(o engine.LoadOptions) engine.LoadOptions {
	head, drafts := f.reasons()
	if drafts != "" {
		o.Rollback = 0
	}
	if head != "" || drafts != "" {
		o.MTP = ""
	}
	return o
}

// explain puts the reasons into the status of a model, and reports whether it may draft at all.
func (f *draftFaults) explain(name string, m *Model) (mayDraft bool) {
	head, drafts := f.reasons()
	if head != "" {
		m.speculation.MTPReason = head + "; a restart of the node tries it again"
	}
	if drafts != "" {
		m.speculation.Reason = drafts
		m.warnings = append(m.warnings, Warning{"backend", name + ": speculative decoding is off: " + drafts, "update the GPU's driver; a restart of the node tries it again"})
	}
	return drafts == ""
}

// watch records the crashes of a backend.
func (f *draftFaults) watch(backend engine.Backend) {
	if supervised, ok := backend.(engine.Supervised); ok {
		hadHead := backend.Info().MTP
		supervised.OnCrash(func(crash *engine.CrashError) { f.record(crash, hadHead) })
	}
}
