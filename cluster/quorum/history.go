package quorum

import (
	"hash/crc32"
	"slices"
)

// history describes the last commands that a machine has applied, oldest first. Both lists end with
// command number State.Changes. Releases up to 0.4.0 ignore a history and drop it from their
// snapshots, so two nodes may know different lengths of the same one.
//
// A log index and a term do not identify an entry once a voter has been restored from a backup,
// because it uses them a second time. Command ids are random, and do.
type history struct {
	Sums []uint32  `json:"sums,omitempty"` // checksums of the commands' ids
	Undo []*Change `json:"undo,omitempty"` // what reverts each command; nil for a change of membership
}

func commandSum(id string) uint32 { return crc32.Checksum([]byte(id), castagnoli) }

// record adds a command that is about to be applied to a state. It only appends, so that earlier
// copies of the history stay valid.
func (h *history) record(c command, before *State) {
	var undo *Change
	if c.Change != nil {
		undo = before.undo(*c.Change)
	}
	h.Sums = lastOf(append(h.Sums, commandSum(c.ID)), historyMax)
	h.Undo = lastOf(append(h.Undo, undo), undoMax)
}

func lastOf[T any](list []T, count int) []T { return list[max(0, len(list)-count):] }

// undo is the change that restores what c replaces. It leaves out the role plan.
func (s *State) undo(c Change) *Change {
	u := &Change{}
	if len(c.Set) > 0 {
		u.Set = map[string]string{}
	}
	for name := range c.Set {
		u.Set[name] = s.Settings[name]
	}
	if c.Assign != nil {
		former := s.Assignments[c.Assign.Model]
		former.Model = c.Assign.Model
		u.Assign = &former
	}
	if !slices.Contains(s.Pins, c.Pin) {
		u.Unpin = c.Pin
	}
	if slices.Contains(s.Pins, c.Unpin) {
		u.Pin = c.Unpin
	}
	if !slices.Contains(s.Revocations, c.Revoke) {
		u.Unrevoke = c.Revoke
	}
	if slices.Contains(s.Revocations, c.Unrevoke) {
		u.Revoke = c.Unrevoke
	}
	return u
}

// completeHistory derives the checksums of a machine that an earlier release has stored, and cuts
// lists that are longer than they can be.
func (m *machine) completeHistory() {
	h := &m.History
	if len(h.Sums) < len(m.Recent) {
		h.Sums = nil
		for _, id := range m.Recent {
			h.Sums = append(h.Sums, commandSum(id))
		}
	}
	h.Sums = lastOf(h.Sums, int(min(m.State.Changes, historyMax)))
	h.Undo = lastOf(h.Undo, int(min(m.State.Changes, undoMax)))
}

// forgotten is the number of the last command that is too old for the history.
func (m *machine) forgotten() uint64 { return m.State.Changes - uint64(len(m.History.Sums)) }

// sum is the checksum of command number n, or 0 if the history does not have it.
func (m *machine) sum(n uint64) uint32 {
	if n <= m.forgotten() || n > m.State.Changes {
		return 0
	}
	return m.History.Sums[n-m.forgotten()-1]
}

// lastShared is the number of the last command that both machines have applied. ok is false if they
// are unrelated, or parted before their histories begin.
func (m *machine) lastShared(other *machine) (n uint64, ok bool) {
	start := max(m.forgotten(), other.forgotten())
	n = start
	for m.sum(n+1) != 0 && m.sum(n+1) == other.sum(n+1) {
		n++
	}
	return n, n > start || start == 0 && m.State.ClusterID == other.State.ClusterID
}

// stateAfter is the state after command number n, apart from the role plan and Assignment.Since.
// ok is false if the history does not reach back so far.
func (m *machine) stateAfter(n uint64) (s State, ok bool) {
	steps := m.State.Changes - n
	if n > m.State.Changes || steps > uint64(len(m.History.Undo)) {
		return State{}, false
	}
	s = m.State.clone()
	for _, undo := range slices.Backward(lastOf(m.History.Undo, int(steps))) {
		if undo == nil {
			continue
		}
		if undo.Assign != nil {
			delete(s.Assignments, undo.Assign.Model) // or the two would be combined
		}
		s.change(*undo)
	}
	s.Changes = n
	return s, true
}
