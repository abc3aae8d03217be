package engine

import (
	"slices"
	"time"
)

const (
	// exportTime is what the export of blocks may add to one step.
	exportTime = 2 * time.Millisecond
	// backlogPoll is how often an idle engine offers blocks to a backlogged store.
	backlogPoll = 2 * time.Millisecond
	// backlogGrace is how long a slow store may delay a request: one that waits for the
	// slot of a backlog, or one whose window rows would be overwritten.
	backlogGrace = time.Second
	// gpuWaitShare is the part of its time, as a divisor, that a GPU waits for a slow store.
	gpuWaitShare = 50
	// backlogStall ends the export of a backlog that makes no progress.
	backlogStall = 40 * time.Second
	// backlogClose is how long backlogs may delay the end of the engine.
	backlogClose = 5 * time.Second
)

// exporter copies the completed blocks of one sequence to its Blocks. The KV cache is its
// buffer: while the store is backlogged it falls behind, and it outlives the sequence as
// the backlog of the resident entry.
type exporter struct {
	label      string
	blocks     Blocks      // nil: nothing is exported
	stream     BlockStream // blocks, if they are one
	offered    int         // tokens whose blocks were offered
	backlogged time.Time   // since when the store has deferred the next block; zero: it has not
	ended      time.Time   // when the sequence ended

	states      CheckpointStream // blocks, if the model has checkpoints
	checkpoints checkpointPlan
}

// awaited reports whether another node waits for the blocks.
func (x *exporter) awaited() bool { return x.stream != nil && x.stream.Awaited() }

// never lets an export run to its end.
func never() bool { return false }

// after stops an export at a deadline, but not before its first block.
func (e *Engine) after(deadline time.Time) (enough func() bool) {
	begun := false
	return func() bool {
		late := begun && e.config.Now().After(deadline)
		begun = true
		return late
	}
}

// export offers the blocks of an entry until that is enough, and reports whether none is left.
func (e *Engine) export(x *exporter, en *entry, enough func() bool) (done bool) {
	size := x.blocks.Size()
	for {
		snap := x.dueSnapshot(en)
		switch {
		case snap == nil && x.offered+size > len(en.tokens):
			return true
		case enough():
			return false
		case snap == nil:
			if !e.offerBlock(x, en, x.offered, x.offered+size) && !x.stalled(e.config.Now()) {
				return false
			}
			x.offered += size
		case !e.offerSnapshot(x, en, snap):
			if !x.stalled(e.config.Now()) {
				return false
			}
			snap.markSaved(len(snap.stored()))
		}
		x.backlogged = time.Time{}
	}
}

// stalled notes that the store has deferred an offer, and reports whether to give it up.
func (x *exporter) stalled(now time.Time) bool {
	if x.backlogged.IsZero() {
		x.backlogged = now
	}
	return now.Sub(x.backlogged) >= backlogStall
}

// offerBlock offers the rows of positions [from, to). False: the store needs time.
func (e *Engine) offerBlock(x *exporter, en *entry, from, to int) bool {
	room := x.blocks.Room(en.tokens, from, to)
	if room != nil {
		x.blocks.Kept(e.exportBlock(x.label, en, from, to, room))
	}
	return room != nil || x.stream == nil || !x.stream.Backlogged()
}

func (e *Engine) exportBlock(label string, en *entry, from, to int, dst []byte) bool {
	start := e.config.Now()
	if e.cache.checkpointed() && len(e.info.KV.Layers) == 0 { // its blocks only link checkpoints to tokens
		clear(dst)
		return true
	}
	if !e.cache.holdsRow(en, from) {
		return false
	}
	if err := e.backend.Export(en.id, from, to, dst); err != nil {
		e.config.Hooks.KVFailed(label, err)
		return false
	}
	e.pace.exported(len(dst), e.config.Now().Sub(start))
	e.stats.Exported += int64(to - from)
	return true
}

// keepBlocks exports the blocks that s has completed, and reports whether none is left.
// What takes too long for one step is left to the next ones, unless all is set: the
// sequence ends, or nobody waits for a token.
func (e *Engine) keepBlocks(s *Sequence, all bool) (done bool) {
	if s.retried || s.entry == nil {
		return true
	}
	if e.checkpointStep(s); s.blocks == nil {
		return true
	}
	compact, overlaps := e.exportsWindow(), e.info.Overlap > 0
	switch {
	case all || compact && !overlaps || e.checkpointAwaited(s):
		done = e.export(&s.exporter, s.entry, never)
	case overlaps: // the rest follows during the next steps
		done = e.export(&s.exporter, s.entry, func() bool { return !e.exportUrgent(s) })
	default:
		done = e.export(&s.exporter, s.entry, e.after(e.config.Now().Add(exportTime)))
	}
	if compact {
		e.throttle(s, !done && (!overlaps || e.exportUrgent(s)))
	} else if s.states != nil {
		stops := s.checkpoints.stops
		e.throttle(s, e.cache.snapshotsFull(s.entry) && len(stops) > 0 && stops[0].pos < s.prompt)
	}
	return done
}

// exportsWindow reports whether blocks include rows that later steps overwrite.
func (e *Engine) exportsWindow() bool { return e.info.WindowRows > 0 && e.cache.saver == nil }

// exportAhead orders the export of the blocks that a pipeline's step will complete. Each stage then
// has them before the next chunk overwrites its window, so that chunk need not wait for this one.
func (e *Engine) exportAhead(f *flight) {
	for _, w := range f.work {
		s := w.s
		if s.blocks == nil || s.retried || s.keep || s.states != nil {
			continue
		}
		ahead := entry{id: s.entry.id, tokens: s.tokens[:s.computed+s.sent], peak: s.entry.peak}
		s.barrier = !e.export(&s.exporter, &ahead, never)
	}
}

// throttle holds a sequence back while its next step would overwrite window rows or a
// snapshot that the store has not taken yet. Unless another node waits for them, it
// gives them up before the waiting exceeds the rest of its running time. A GPU, which can outrun
// a disk and soon computes them again, waits only a gpuWaitShare-th.
func (e *Engine) throttle(s *Sequence, behind bool) {
	now := e.config.Now()
	if !s.throttled.IsZero() {
		s.throttledFor += now.Sub(s.throttled)
	}
	s.throttled = time.Time{}
	patience := backlogGrace + now.Sub(s.started)/2
	if e.info.Overlap > 0 {
		patience = (backlogGrace + now.Sub(s.started)) / gpuWaitShare
	}
	if behind && (s.awaited() || s.throttledFor < patience) {
		s.throttled = now
	}
}

// deferExport makes the blocks that s could not export the backlog of its entry.
func (e *Engine) deferExport(s *Sequence) {
	backlog := s.exporter
	if !s.background { // whose backlog reserves no slot
		backlog.ended = e.config.Now()
	}
	s.entry.backlog, s.blocks, s.stream, s.states = &backlog, nil, nil, nil
}

// drain continues the exports that no step drives.
func (e *Engine) drain() {
	for _, s := range e.running {
		if !s.throttled.IsZero() {
			e.keepBlocks(s, e.info.Overlap == 0)
		}
	}
	for _, en := range e.cache.entries {
		if en.backlog == nil {
			continue
		}
		overlaps := e.info.Overlap > 0 && !en.backlog.awaited() && !e.lacksRows
		if overlaps && slices.ContainsFunc(e.running, (*Sequence).ready) {
			continue // exportDuring does it
		}
		enough := never
		if slices.ContainsFunc(e.running, (*Sequence).decodes) {
			enough = e.after(e.config.Now().Add(exportTime))
		} else if overlaps {
			enough = e.mayAdmit
		}
		if e.export(en.backlog, en, enough) {
			en.endBacklog()
		}
	}
}

// draining reports whether drain has work, which no wake-up announces.
func (e *Engine) draining() bool {
	return slices.ContainsFunc(e.cache.entries, func(en *entry) bool {
		return en.backlog != nil || en.owner != nil && !en.owner.throttled.IsZero()
	})
}

// reservedSlots counts the entries whose backlog still keeps new requests out.
func (e *Engine) reservedSlots() (n int) {
	for _, en := range e.cache.entries {
		if e.reserved(en) {
			n++
		}
	}
	return n
}

func (e *Engine) reserved(en *entry) bool {
	x := en.backlog
	return x != nil && (x.awaited() || e.config.Now().Sub(x.ended) < backlogGrace)
}

// flushBacklogs exports what it can within backlogClose and drops the rest.
func (e *Engine) flushBacklogs() {
	for deadline := time.Now().Add(backlogClose); e.draining() && time.Now().Before(deadline); e.drain() {
		<-time.After(backlogPoll)
	}
	for _, en := range e.cache.entries {
		en.endBacklog()
	}
}

func (en *entry) endBacklog() {
	if en.backlog != nil {
		en.backlog.blocks.Close()
		en.backlog = nil
	}
	for _, snap := range en.snapshots {
		if snap.whole != nil && en.owner == nil { // nothing would store or free it
			snap.forgetWhole()
		}
	}
}
