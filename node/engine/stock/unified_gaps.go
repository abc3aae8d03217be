package stock

import (
	"cmp"
	"fmt"
	"slices"
	"sort"

	"tandem/node/engine"
)

// A step reads all cells of a unified cache up to the last one in use. Gaps below that are closed once
// reading them has cost as much as moving the rows above them will. Example: a conversation of 2,000
// rows has left, and 100 rows lie above it. Those move in step 64 × 100 / 2,000, or soon after.

const (
	// moveReads of a row cost about as much as moving it through host memory.
	moveReads = 64
	// compactShare is the part of the used cells that gaps may add.
	compactShare = 16
)

// gaps counts the steps since many rows were dropped. The zero value says that none were.
type gaps struct{ steps, nextCheck int }

func (m *model) noteFreed(rows int) {
	if rows >= cellPadding {
		m.unified.gaps.nextCheck = 1
	}
}

// compactWhenDue precedes every decode. After an error, the sequence that it was moving is empty.
func (m *model) compactWhenDue() error {
	u := m.unified
	if u == nil || u.gaps.nextCheck == 0 || m.format == nil {
		return nil
	}
	// Even counting cells waits for all GPUs, which must not happen between the overlapping chunks of a prompt.
	if u.gaps.steps++; u.gaps.steps < u.gaps.nextCheck || len(m.overlap.submitted) > 0 {
		return nil
	}
	steps := u.gaps.steps
	var next gaps
	defer func() { u.gaps = next }() // moving rows frees cells too
	for cache := range u.caches {
		c, err := m.census(cache)
		if err != nil {
			return err
		}
		if padCells(c.extent) <= padCells(c.used+c.used/compactShare) {
			continue
		}
		if due := moveReads * c.moving() / (c.extent - c.used); due > steps {
			due = max(due, steps+steps/2) // new rows narrow the gap, which would put it off one step at a time
			next = gaps{steps, min(due, cmp.Or(next.nextCheck, due))}
		} else if err := m.closeGaps(cache, c); err != nil {
			return fmt.Errorf("compacting the KV cache: %w", err)
		}
	}
	return nil
}

// census describes the cells of one cache.
type census struct {
	used, extent int
	strays       []stray
}

// stray is the rows of a sequence that must move, so that none lies above the number of used cells.
type stray struct {
	seq      engine.SeqID
	from, to int
}

func (c census) moving() (rows int) {
	for _, s := range c.strays {
		rows += s.to - s.from
	}
	return rows
}

func (m *model) census(cache int) (c census, err error) {
	users := make([]int32, api.Cells(m.ctx))
	cells := make([][]int32, len(m.sequences)) // of the last rows
	for seq, s := range m.sequences {
		first := 0
		if m.isWindow(cache) {
			first = m.firstIntact(engine.SeqID(seq))
		}
		located, err := m.locate(engine.SeqID(seq), first, s.rows)
		if err != nil {
			return c, err
		}
		if slices.Contains(located[cache], noCell) { // no layer uses this cache
			return census{}, nil
		}
		cells[seq] = located[cache]
		for _, cell := range cells[seq] {
			if users[cell]++; users[cell] == 1 {
				c.used++
				c.extent = max(c.extent, int(cell)+1)
			}
		}
	}
	for seq, own := range cells {
		s := &m.sequences[seq]
		shared := sort.Search(len(own), func(row int) bool { return users[own[row]] == 1 })
		switch high := slices.IndexFunc(own[shared:], func(cell int32) bool { return int(cell) >= c.used }); {
		case high < 0:
		case m.isWindow(cache): // llama.cpp replaces a window only as a whole
			c.strays = append(c.strays, stray{engine.SeqID(seq), s.rows - len(own), s.rows})
		default:
			c.strays = append(c.strays, stray{engine.SeqID(seq), s.firstRowAt(s.positions[shared+high]), s.rows})
		}
	}
	return c, nil
}

func (m *model) closeGaps(cache int, c census) (err error) {
	for _, stray := range c.strays {
		s := &m.sequences[stray.seq]
		if m.isWindow(cache) {
			s.lost = m.firstIntact(stray.seq) // an earlier move may have taken cells that had left the window
			err = m.rewriteWindow(stray.seq, s.lost)
		} else {
			err = m.rewriteKeepingState(stray.seq, stray.from, slices.Clone(s.positions[stray.from:]))
		}
		if err != nil {
			m.clearSequence(stray.seq)
			return err
		}
	}
	return nil
}
