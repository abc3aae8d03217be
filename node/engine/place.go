package engine

// followMin is the number of tokens that must be spared to make waiting for
// another sequence worth a step.
const followMin = 16

// place finds the rows that s begins with: its own none, those that are resident,
// those that are kept outside, or those that an older sequence is about to compute.
// In the last case, and while kept rows are being fetched, s holds nothing and
// waits; settle comes back to it.
//
// A leader is always older than its follower, so that there are no circles, and
// the oldest one computes: somebody always goes on.
func (e *Engine) place(s *Sequence) {
	if e.cache.checkpointed() {
		e.placeRecurrent(s)
		return
	}
	source, n := e.resident(s)
	rows, kept, pending := s.restorable(e, n)
	if s.fetching = pending; pending {
		return
	}
	refill := e.planRefill(s, source, n)
	s.leader, s.shared = e.findLeader(s)
	if s.leader != nil && s.shared >= max(n, kept, refill.to)+followMin {
		return
	}
	if s.leader, s.shared = e.restoringLeader(s, max(n, refill.from), len(s.tokens)-1); s.leader != nil {
		return
	}
	switch {
	case refill.source != nil:
		e.beginRefill(s, refill)
		return
	case len(rows) > 0:
		n = 0
	case kept > 0: // a stream continues behind the resident blocks
		n = cutPoint(s.tokens, n, s.blocks.Size())
	}
	e.begin(s, source, n)
	s.computed = len(s.entry.tokens)
	if s.computed < n && s.stream != nil { // the resident rows were unusable
		_, kept, _ = s.restorable(e, 0)
	}
	if s.rows, s.restoreFrom, s.restoreTo = rows, s.computed, kept; !s.restoring() {
		e.reused(s)
	}
}

// shareInstead reports whether s, whose restore has ended short, gave up its rows for more rows
// of another sequence. Otherwise every request that fetched a prefix from a lost peer would compute it.
func (e *Engine) shareInstead(s *Sequence) bool {
	source, n := e.resident(s)
	leader, shared := e.findLeader(s)
	if max(n, shared) < s.computed+followMin {
		return false
	}
	s.blocks.Restored(s.restoreFrom) // the restore spared nothing
	s.restoreTo = 0
	e.giveUp(s)
	if shared >= n+followMin {
		s.leader = leader
		s.shared = shared
		return true
	}
	e.begin(s, source, n)
	s.computed = len(s.entry.tokens)
	e.reused(s)
	return true
}

// reused takes note of the rows that s begins with.
func (e *Engine) reused(s *Sequence) {
	s.hadKept = 0 // fewer may have come
	reused := min(s.computed, s.prompt)
	if !s.resumed && !s.probe {
		e.stats.Reused += int64(reused)
	}
	s.cached = min(s.cached, reused)
	s.result.CachedTokens = s.cached
	s.result.ElsewhereTokens = min(s.result.ElsewhereTokens, s.cached) // 0 once it began anew
	e.scheduleCheckpoints(s)
}

// resident finds the entry that spares most of the tokens of s, and how many.
func (e *Engine) resident(s *Sequence) (source *entry, n int) {
	if s.noReuse || s.retried {
		return nil, 0
	}
	return e.cache.match(s.tokens, s.salt)
}

// begin gives s the first n tokens of a resident entry.
func (e *Engine) begin(s *Sequence, source *entry, n int) {
	en, err := e.cache.open(s, source, n)
	if err != nil {
		e.config.Hooks.KVFailed(s.label, err)
	}
	e.occupy(s, en)
}

// occupy makes an adopted entry that of s.
func (e *Engine) occupy(s *Sequence, en *entry) {
	e.setMedia(en.id, s.media)
	s.entry = en
}

// findLeader returns the older sequence that will have most of the tokens of s in
// the cache once it has caught up, and how many.
func (e *Engine) findLeader(s *Sequence) (leader *Sequence, shared int) {
	for _, r := range e.running {
		// One that is paused may wait for its reader for ever.
		catchingUp := r.pending() > 1 && !r.paused && !r.suspect
		if r.number >= s.number || !catchingUp || !e.mayShare(s, r) {
			continue
		}
		if n := commonPrefix(r.tokens, s.tokens[:len(s.tokens)-1]); n > shared {
			leader, shared = r, n
		}
	}
	return leader, shared
}

// restoringLeader returns the older sequence that is about to restore most rows that the pool could
// hold once for it and s, and how many. They are more than have, and at most most.
func (e *Engine) restoringLeader(s *Sequence, have, most int) (leader *Sequence, shared int) {
	if !e.cache.shares || s.noReuse || s.retried {
		return nil, 0
	}
	for _, r := range e.running {
		if r.number >= s.number || r.salt != s.salt || r.paused {
			continue
		}
		n := min(commonPrefix(r.tokens, s.tokens[:most]), r.restoreTo)
		if n > max(shared, r.computed) && n >= have+followMin {
			leader, shared = r, n
		}
	}
	return leader, shared
}

// settle places the sequences that wait for the rows of a leader that has computed
// what they share, or never will, and those whose kept rows may have come. What an
// ended leader had computed is resident by now.
func (e *Engine) settle() {
	for _, s := range e.running {
		if l := s.leader; l != nil && (l.computed >= s.shared || !l.running) && !e.savingCheckpoint(s) || s.fetching {
			e.place(s)
		}
	}
}
