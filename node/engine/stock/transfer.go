package stock

import (
	"unsafe"

	"tandem/node/engine"
)

// stagingBytes holds one block of 64 tokens of a 32B model.
const stagingBytes = 16 << 20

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
	pending [][]byte // where the staged bytes go on the host, in order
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

// transfer copies the rows [from, to), which blocks cover, except those that later ones
// would overwrite in a ring.
func (m *model) transfer(d direction, seq engine.SeqID, from, to int, blocks []engine.Rows) {
	before := 0 // bytes per token that precede this tensor's in a block
	for _, t := range m.tensors {
		size, start, q := t.rowBytes(), from, m.queueOf(t)
		for _, b := range blocks {
			end := start + b.Tokens
			for row := max(start, to-t.cells()); row < end; {
				n := min(end-row, t.cells()-row%t.cells(), stagingBytes/size)
				host := b.Data[before*b.Tokens+(row-start)*size:][:n*size]
				switch {
				case q != nil:
					q.add(d, t, t.offset(seq, row), host)
				case d == toHost:
					api.TensorGet(t, host, t.offset(seq, row), len(host))
				default:
					api.TensorSet(t, host, t.offset(seq, row), len(host))
				}
				row += n
			}
			start = end
		}
		before += size
	}
	for _, q := range m.queues {
		q.flush()
	}
}

func (q *queue) add(d direction, t *tensor, offset int, host []byte) {
	if q.used+len(host) > len(q.staging) {
		q.flush()
	}
	staged := q.staging[q.used:]
	q.used += len(host)
	if d == toHost {
		api.TensorGetAsync(q.backend, t, staged, offset, len(host))
		q.pending = append(q.pending, host)
		return
	}
	copy(staged, host)
	api.TensorSetAsync(q.backend, t, staged, offset, len(host))
}

func (q *queue) flush() {
	api.WaitBackend(q.backend)
	staged := q.staging
	for _, host := range q.pending {
		staged = staged[copy(host, staged):]
	}
	q.used, q.pending = 0, nil
}

// copyRows works in chunks, because Metal copies through a host buffer of the same size.
func copyRows(t *tensor, src, dst engine.SeqID, rows int) {
	chunk := stagingBytes / t.rowBytes()
	for row := 0; row < rows; row += chunk {
		n := min(chunk, rows-row)
		api.TensorCopy(t.view(src, row, n), t.view(dst, row, n))
	}
}
