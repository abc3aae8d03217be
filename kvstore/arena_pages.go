package kvstore

import "time"

// wake makes the goroutine look whether memory should be faulted in or returned.
func (a *Arena) wake() {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.mu.closed {
		return
	}
	select {
	case a.faults <- struct{}{}:
	default:
	}
}

// tend runs until Close.
func (a *Arena) tend() {
	defer close(a.done)
	var due <-chan time.Time
	for {
		select {
		case _, open := <-a.faults:
			if !open {
				return
			}
		case <-due:
			due = nil
			if !a.busy() {
				a.trim()
			}
		}
		a.faultIn()
		a.mu.Lock()
		if due == nil && a.shrunkLocked() {
			due = time.After(trimPause)
		}
		a.mu.Unlock()
	}
}

// faultIn keeps faultAhead bytes ready. Where the system cannot do that without changing
// the memory, the first use does it.
func (a *Arena) faultIn() {
	for {
		a.mu.Lock()
		wanted, closed := min(a.mu.high+faultAhead, int64(len(a.region))), a.mu.closed
		a.mu.Unlock()
		faulted := a.faulted.Load()
		end := min(faulted+faultStep, int64(len(a.region)))
		if closed || faulted >= wanted || populate(a.region[faulted:end]) != nil {
			return
		}
		a.faulted.Store(end)
	}
}

func (a *Arena) shrunkLocked() bool { return !a.mu.lent && a.mu.peak-a.mu.used >= faultAhead }

// trim returns the free memory to the system. It gives up if any is allocated meanwhile.
func (a *Arena) trim() {
	a.mu.Lock()
	free, end := a.mu.free()
	allocs, touched := a.mu.allocs, max(a.mu.high, a.faulted.Load())
	a.mu.Unlock()
	unchanged := func(f func()) bool {
		a.mu.Lock()
		defer a.mu.Unlock()
		ok := a.mu.allocs == allocs && !a.mu.lent && !a.mu.closed
		if ok {
			f()
		}
		return ok
	}
	for _, x := range free {
		for at := (x.off + trimStep - 1) / trimStep * trimStep; at < touched && at+trimStep <= x.off+x.size; at += trimStep {
			if !unchanged(func() { discard(a.region[at : at+trimStep]) }) {
				return
			}
		}
	}
	unchanged(func() {
		a.mu.peak = a.mu.used
		a.mu.high = end
		a.faulted.Store(min(a.faulted.Load(), end/faultStep*faultStep))
	})
}
