package compute

import (
	"cmp"
	"os"
	"slices"
	"unsafe"

	"tandem/internal/platform"
)

const (
	hugePage = 2 << 20
	// Memory is returned after quietSteps steps of fewer than largeStep tokens each. Not at once,
	// because a restore or a prefill that follows would have to fault it in again.
	quietSteps = 16
	largeStep  = 32
	// slackRows may stay behind the end of a sequence: rejected drafts leave some after every step.
	slackRows = 64
)

// Tensor is K or V of one layer, with a stream of Cells rows for each sequence.
type Tensor struct {
	Data            uintptr // may be an address of a device
	RowBytes, Cells int
}

// Pages returns the host memory that a model no longer uses: that of rows which its sequences have
// dropped, and that of its compute buffers after a prefill. It belongs to the model's owner.
type Pages struct {
	buffers Buffers
	tensors []Tensor // by address
	rows    func(seq int32) int
	pool    int   // rows that may take memory together; 0: all
	touched []int // by sequence: the rows that may take memory
	small   bool  // huge pages could exceed the pool

	quiet     int
	prefilled bool
}

// NewPages manages buffers. It also manages those tensors that are mapped, in which row r of a
// sequence must be in cell r % Cells. rows returns the length of a sequence, and is called only if there
// are such tensors.
func NewPages(buffers Buffers, tensors []Tensor, sequences, pool int, rows func(seq int32) int) *Pages {
	p := &Pages{buffers: buffers, rows: rows, pool: pool, touched: make([]int, sequences)}
	p.tensors = slices.DeleteFunc(tensors, func(t Tensor) bool { return !isMapped(t.Data) })
	slices.SortFunc(p.tensors, func(a, b Tensor) int { return cmp.Compare(a.Data, b.Data) })
	p.trim()
	return p
}

// Reserve announces that a sequence is about to hold so many rows.
func (p *Pages) Reserve(seq int32, rows int) {
	if p == nil || len(p.tensors) == 0 || rows <= p.touched[seq] {
		return
	}
	p.touched[seq] = rows
	if p.pool == 0 {
		return
	}
	exact, rounded := p.taken()
	if exact > p.pool+slackRows || !p.small && rounded > p.pool {
		p.trimFor(seq, rows)
	}
}

// Stepped follows every decode.
func (p *Pages) Stepped(tokens int) {
	if p == nil {
		return
	}
	if tokens >= largeStep {
		p.quiet = 0
		p.prefilled = true
		return
	}
	p.quiet++
	if p.quiet%quietSteps != 0 {
		return
	}
	if p.prefilled {
		p.prefilled = false
		p.buffers.discardCompute()
	}
	for seq, touched := range p.touched {
		if touched == 0 {
			continue
		}
		if rows := p.rows(int32(seq)); rows == 0 || touched > rows+slackRows {
			p.trim()
			return
		}
	}
}

// taken counts the rows that may take memory, and the most that they take in huge pages.
func (p *Pages) taken() (exact, rounded int) {
	rowBytes := 0
	for _, t := range p.tensors {
		rowBytes += t.RowBytes
	}
	for _, rows := range p.touched {
		exact += rows
		if rows > 0 { // both ends of each stream may lie within a huge page
			rounded += rows + 2*hugePage*len(p.tensors)/rowBytes
		}
	}
	return exact, rounded
}

func (p *Pages) trim() { p.trimFor(0, 0) }

// trimFor discards what no sequence holds, except the first rows of one that is about to grow.
func (p *Pages) trimFor(growing int32, rows int) {
	if len(p.tensors) == 0 {
		return
	}
	for seq := range p.touched {
		p.touched[seq] = p.rows(int32(seq))
	}
	p.touched[growing] = max(p.touched[growing], rows)
	_, rounded := p.taken()
	if small := p.pool > 0 && rounded > p.pool; small != p.small {
		p.small = small
		p.advise()
	}
	page := hugePage // discarding a part of one would split it
	if p.small {
		page = os.Getpagesize()
	}
	for _, unused := range p.spans(p.touched) {
		platform.Discard(wholePages(unused, page))
	}
}

func (p *Pages) advise() {
	advise := platform.AdviseHugePages
	if p.small {
		advise = platform.AdviseSmallPages
	}
	for _, all := range p.spans(make([]int, len(p.touched))) {
		advise(wholePages(all, os.Getpagesize()))
	}
}

// spans lists the memory behind the first rows of each sequence. Adjacent pieces are joined.
func (p *Pages) spans(rows []int) (spans [][]byte) {
	for _, t := range p.tensors {
		for seq, n := range rows {
			n = min(n, t.Cells)
			if n == t.Cells {
				continue
			}
			start := unsafe.Add(*(*unsafe.Pointer)(unsafe.Pointer(&t.Data)), (seq*t.Cells+n)*t.RowBytes)
			size := (t.Cells - n) * t.RowBytes
			if last := len(spans) - 1; last >= 0 && address(spans[last])+uintptr(len(spans[last])) == uintptr(start) {
				spans[last] = unsafe.Slice(&spans[last][0], len(spans[last])+size)
			} else {
				spans = append(spans, unsafe.Slice((*byte)(start), size))
			}
		}
	}
	return spans
}

func address(memory []byte) uintptr { return uintptr(unsafe.Pointer(unsafe.SliceData(memory))) }

func wholePages(memory []byte, page int) []byte {
	memory = memory[min(int(-address(memory)%uintptr(page)), len(memory)):]
	return memory[:len(memory)/page*page]
}
