package engine

import (
	"errors"
	"slices"
	"time"
)

// Overlapper is a Backend on GPUs that compute while the host does other work. See Info.Overlap.
//
// While batches are submitted, Export of earlier rows does not wait for them. All other calls
// behave as if those batches were complete.
type Overlapper interface {
	// Submit is Decode without the wait for the devices. b must not change before its Await.
	Submit(b *Batch) error
	// Await waits for the oldest submitted batch. Only the newest can be sampled from.
	Await() error
}

// Phase is the part of a Step that one call computes.
type Phase uint8

// A step has either the first phase, or for an Overlapper the other two in order.
const (
	PhaseWhole  Phase = iota
	PhaseSubmit       // starts the batch
	PhaseAwait        // waits for it, and samples
)

// compute is Run without the sampling.
func (s *Step) compute(b Backend) error {
	o, ok := b.(Overlapper)
	switch {
	case s.Phase == PhaseWhole:
		return b.Decode(&s.Batch)
	case !ok:
		return errors.New("engine: the backend cannot overlap steps")
	case s.Phase == PhaseSubmit:
		return o.Submit(&s.Batch)
	}
	return o.Await()
}

// worthOverlapping reports whether anything can happen during a step that has just been added to
// the flights: another step on another GPU, or an export.
func (e *Engine) worthOverlapping(f *flight) bool {
	if e.info.Overlap == 0 || f.Batch.HasImages() {
		return false
	}
	return e.info.Overlap > 1 && len(f.Draws) == 0 || len(e.flights) > 1 || slices.ContainsFunc(e.cache.entries, (*entry).awaitsExport)
}

// overlap submits a step, exports blocks meanwhile, and waits until the first GPU is free again. So
// there is at most one step for each GPU, and a cancellation waits no longer than one step takes
// through all of them.
func (e *Engine) overlap(f *flight) {
	f.Phase = PhaseSubmit
	e.start(f)
	<-f.done
	if f.err != nil {
		f.complete(f.err)
		e.collect(true)
		return
	}
	f.Phase = PhaseAwait
	f.submitted = true
	e.exportDuring(f)
	if len(f.Draws) > 0 {
		e.collect(true)
	} else if len(e.flights) == e.info.Overlap {
		e.awaitOldest()
	}
}

// awaitOldest waits for the oldest step and applies it, if overlap has submitted it.
func (e *Engine) awaitOldest() bool {
	if len(e.flights) == 0 || !e.flights[0].submitted {
		return false
	}
	e.await(e.flights[0])
	e.collect(false)
	return true
}

// await completes a step that overlap has submitted.
func (e *Engine) await(f *flight) {
	f.submitted = false
	e.start(f)
	<-f.done
	f.done <- struct{}{} // for collect
}

// exportDuring exports blocks for most of the time that the first GPU should take for a step.
func (e *Engine) exportDuring(f *flight) {
	budget := e.rates.step / 2
	if !f.decodeOnly {
		budget = e.pace.perToken * time.Duration(f.Batch.Len()) / time.Duration(e.info.Overlap) * 3 / 4
	}
	e.exportUntil(f.start.Add(max(budget, exportTime)))
}

// exportUntil exports blocks up to a deadline. Each sequence advances by at least one block. The time
// that is left prepares the next snapshot.
func (e *Engine) exportUntil(deadline time.Time) {
	for _, en := range e.cache.entries {
		if x := en.exporter(); x != nil && e.export(x, en, e.after(deadline)) && x == en.backlog {
			en.endBacklog()
		}
	}
	e.prepareSnapshot(deadline)
}

// exporter is what exports the blocks of an entry now, or nil.
func (en *entry) exporter() *exporter {
	s := en.owner
	switch {
	case s == nil:
		return en.backlog
	case s.blocks == nil || s.retried || s.restoring():
		return nil
	}
	return &s.exporter
}

func (en *entry) awaitsExport() bool {
	x := en.exporter()
	return x != nil && (x.dueSnapshot(en) != nil || x.offered+x.blocks.Size() <= len(en.tokens))
}

// exportUrgent reports whether another step could overwrite something of s that was not exported:
// rows that have left a compact window, or the oldest snapshot.
func (e *Engine) exportUrgent(s *Sequence) bool {
	if e.exportsWindow() {
		return s.offered <= s.computed+s.sent-e.info.SlidingWindow
	}
	return s.states != nil && e.cache.snapshotsFull(s.entry)
}

// exportCanWait reports whether s may end before its last blocks are exported. They must take no
// longer than its entry stays reserved for them.
func (e *Engine) exportCanWait(s *Sequence) bool {
	left := float64((s.computed - s.offered) * e.info.KV.Bytes())
	return e.info.Overlap > 0 && s.stream != nil && !s.background && !s.awaited() && left < e.pace.export*backlogGrace.Seconds()/2
}

// mayAdmit reports whether a request waits that should get a slot now.
func (e *Engine) mayAdmit() bool { return !e.crowded && e.freeSlots() > 0 && e.hasQueue() }

// holdsUpOverlap reports whether a step of s must complete and be exported before the next starts.
func (e *Engine) holdsUpOverlap(s *Sequence) bool {
	return s.inFlight() && s.entry.exporter() != nil && s.backlogged.IsZero() && e.exportUrgent(s)
}

// evenChunk divides the last two chunks before a checkpoint or the end of a prompt equally. Several
// GPUs finish them sooner, and the last chunk is all that a prediction head then sees of the prompt.
func (e *Engine) evenChunk(s *Sequence, n int) int {
	rest := e.chunk(s, s.unsent())
	if e.info.Overlap > 1 && len(e.streams) == 0 && n < rest && rest < 2*n {
		return (rest + 1) / 2
	}
	return n
}
