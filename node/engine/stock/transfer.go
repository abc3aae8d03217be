package stock

import (
	"slices"
	"unsafe"

	"tandem/node/engine"
	"tandem/node/engine/internal/bulk"
)

// stagingBytes holds one block of 64 tokens of a 32B model.
const stagingBytes = 16 << 20

// spanGapBytes cross a PCIe link in less time than a further copy takes to start.
const spanGapBytes = 32 << 10

type direction bool

const (
	toHost   direction = false
	toDevice direction = true
)

// queue copies the rows of one GPU through pinned memory, so that it waits for the device
// once per staging buffer instead of once per tensor.
type queue struct {
	backend uintptr
	staging []byte
	used    int
	pending []bulk.Pair // copies from staging to the host
	span    deviceSpan  // the end of what is used of staging, whose copy has not begun
}

// deviceSpan is a range of bytes of a tensor. In a pool, concurrent responses have alternating rows,
// which are read together with the gaps between them.
type deviceSpan struct {
	tensor   *tensor // nil: there is none
	from, to int
}

func (t *tensor) device() uintptr { return api.TypeDevice(api.BufferType(t.buffer())) }

func (m *model) queueOf(t *tensor) *queue {
	if len(m.queues) == 0 {
		return nil
	}
	return m.queues[t.device()]
}

// openQueues leaves out devices without pinned memory; their rows are copied directly.
func (m *model) openQueues() {
	m.queues = map[uintptr]*queue{}
	for _, t := range m.tensors {
		device := t.device()
		if device == 0 || api.PinnedType(device) == 0 || m.queues[device] != nil {
			continue
		}
		backend, staging := api.NewBackend(device, 0), api.NewBuffer(api.PinnedType(device), stagingBytes)
		m.onClose(func() {
			api.FreeBackend(backend)
			api.FreeBuffer(staging)
		})
		if backend != 0 && staging != 0 {
			m.queues[device] = &queue{backend: backend, staging: unsafe.Slice(api.BufferBase(staging), stagingBytes)}
		}
	}
}

// placement finds a run of at most n rows in adjacent cells of a tensor, and returns its offset in
// bytes, or -1 for rows that the tensor does not hold.
type placement func(t *tensor, row, n int) (offset, rows int)

// inStream places the rows of a sequence of a length. In a ring, later rows overwrite earlier ones.
func inStream(seq engine.SeqID, length int) placement {
	return func(t *tensor, row, n int) (int, int) {
		if oldest := length - t.cells(); row < oldest {
			return -1, min(n, oldest-row)
		}
		return t.offset(seq, row), min(n, t.cells()-row%t.cells())
	}
}

// inCells places the rows from first on in the cells that locate has found.
func (m *model) inCells(located [][]int32, first int) placement {
	cellsOf := map[*tensor][]int32{}
	for i, tensors := range m.unified.caches {
		for _, t := range tensors {
			cellsOf[t] = located[i]
		}
	}
	return func(t *tensor, row, n int) (int, int) {
		cells, run := cellsOf[t][row-first:][:n], 1
		if cells[0] == noCell {
			return -1, 1
		}
		for run < n && cells[run] == cells[0]+int32(run) {
			run++
		}
		return int(cells[0]) * t.rowBytes(), run
	}
}

// transfer copies the rows of blocks, which start at row from.
func (m *model) transfer(d direction, place placement, from int, blocks []engine.Rows) {
	before := 0 // bytes per token that precede this tensor's in a block
	for _, t := range m.tensors {
		start := from
		for _, b := range blocks {
			m.transferRows(d, t, place, start, b.Data[before*b.Tokens:][:b.Tokens*t.rowBytes()])
			start += b.Tokens
		}
		before += t.rowBytes()
	}
	m.flushQueues()
}

// transferRows copies the rows of one tensor. They are complete after flushQueues.
func (m *model) transferRows(d direction, t *tensor, place placement, row int, rows []byte) {
	size, q := t.rowBytes(), m.queueOf(t)
	for len(rows) > 0 {
		offset, n := place(t, row, min(len(rows), stagingBytes)/size)
		host := rows[:n*size]
		switch {
		case offset < 0:
		case q != nil && d == toHost:
			q.read(t, offset, host)
		case q != nil:
			q.write(t, offset, host)
		case d == toHost:
			api.TensorGet(t, host, offset, len(host))
		default:
			api.TensorSet(t, host, offset, len(host))
		}
		rows = rows[len(host):]
		row += n
	}
}

func (m *model) flushQueues() {
	for _, q := range m.queues {
		q.flush()
	}
}

// moveRows copies rows between cells that locate has found. The two may overlap, so each tensor's
// rows go through host memory.
func (m *model) moveRows(before, after [][]int32) {
	source, target := m.inCells(before, 0), m.inCells(after, 0)
	var rows []byte
	for i, tensors := range m.unified.caches {
		if slices.Equal(before[i], after[i]) {
			continue
		}
		for _, t := range tensors {
			size := len(before[i]) * t.rowBytes()
			rows = slices.Grow(rows[:0], size)[:size]
			clear(rows) // for rows that have left a window
			m.transferRows(toHost, t, source, 0, rows)
			m.flushQueues()
			m.transferRows(toDevice, t, target, 0, rows)
			m.flushQueues()
		}
	}
}

func (q *queue) write(t *tensor, offset int, host []byte) {
	if q.used+len(host) > len(q.staging) {
		q.flush()
	}
	staged := q.staging[q.used:]
	q.used += copy(staged, host)
	api.TensorSetAsync(q.backend, t, staged, offset, len(host))
}

func (q *queue) read(t *tensor, offset int, host []byte) {
	gap := offset - q.span.to
	if q.span.tensor != t || gap < 0 || gap > spanGapBytes || q.used+gap+len(host) > len(q.staging) {
		q.readSpan()
		if q.used+len(host) > len(q.staging) {
			q.flush()
		}
		q.span = deviceSpan{tensor: t, from: offset}
		gap = 0
	}
	q.span.to = offset + len(host)
	q.used += gap + len(host)
	q.pending = append(q.pending, bulk.Pair{Dst: host, Src: q.staging[q.used-len(host) : q.used]})
}

func (q *queue) readSpan() {
	if s := q.span; s.tensor != nil {
		api.TensorGetAsync(q.backend, s.tensor, q.staging[q.used-(s.to-s.from):], s.from, s.to-s.from)
	}
	q.span = deviceSpan{}
}

func (q *queue) flush() {
	q.readSpan()
	api.WaitBackend(q.backend)
	bulk.Copy(q.pending...)
	q.used = 0
	q.pending = nil
}

// copyRows works in chunks, because Metal copies through a host buffer of the same size.
func copyRows(t *tensor, src, dst engine.SeqID, rows int) {
	chunk := stagingBytes / t.rowBytes()
	for row := 0; row < rows; row += chunk {
		n := min(chunk, rows-row)
		api.TensorCopy(t.view(src, row, n), t.view(dst, row, n))
	}
}
