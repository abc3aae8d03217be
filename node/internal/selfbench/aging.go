package selfbench

import (
	"time"

	"tandem/node/engine"
	"tandem/node/internal/proc"
)

// A run may fall into a slow spell of the machine, such as a backup. The node would then get no
// requests to correct it. So a result expires unless later runs confirm it: a loaded model is
// measured again, and one that is not loaded goes back to its faster result, which draws a request.
const (
	// A result holds for benchEvery, and trustGrowth times as long with each confirmation.
	trustGrowth = 4
	// confirmedMax confirmations, which take about two days, make a result final.
	confirmedMax = 5
)

func (f *SelfFigures) expired(now time.Time) bool {
	if f.Confirmed >= confirmedMax {
		return false
	}
	trust := f.interval()
	for range f.Confirmed {
		trust *= trustGrowth
	}
	return now.Sub(f.At) >= trust
}

// interval is the least time until the next run. The first run on a GPU is repeated soon, since
// nothing shows whether another program was using the card. On a CPU, that would take all cores for too long.
func (f *SelfFigures) interval() time.Duration {
	if f.provisional {
		return benchAgain
	}
	return benchEvery
}

// disproved reports whether requests ran clearly faster than an unconfirmed result. Other programs
// only add time, so the result is wrong, also in the rates that those requests did not correct.
func (f *SelfFigures) disproved(st engine.Stats) bool {
	ms, _ := f.prefillLine()
	return f.Confirmed == 0 && st.TokensKnown >= tokensHalf && st.TokenTime > 0 && proc.Milliseconds(st.TokenTime)*benchOff < ms
}

// current returns the figures that hold now.
func (f SelfFigures) current(now time.Time) SelfFigures {
	if f.Faster != nil && f.expired(now) {
		faster := *f.Faster
		faster.ExpertCache = f.ExpertCache
		return faster
	}
	f.Faster = nil
	return f
}

// follow compares a new result with the one before it, which may be the zero value.
func (f *SelfFigures) follow(old SelfFigures) {
	if len(old.Decode) == 0 {
		return
	}
	// A provisional result and its repetition may fall into the same slow spell.
	if !old.provisional && !f.slowerThan(&old) && !old.slowerThan(f) {
		f.Confirmed = old.Confirmed + 1
	}
	faster := old.Faster
	if faster == nil {
		faster = &old
	}
	if f.slowerThan(faster) && f.Confirmed < confirmedMax {
		f.Faster = faster
	}
}

func (f *SelfFigures) slowerThan(other *SelfFigures) bool {
	prefill, _ := f.prefillLine()
	otherPrefill, _ := other.prefillLine()
	return prefill > otherPrefill*benchOff || f.Decode[0].Ms > other.Decode[0].Ms*benchOff
}
