package enginetest

import (
	"hash/fnv"
	"slices"
	"time"

	"tandem/node/engine"
	"tandem/node/models/slice"
)

// Every part of a split model computes the hashes of the whole one. What it sends to another part
// is derived from them, so the receiver knows what to expect, and spoils its own KV on a difference.

// part is the share of a model that a fake computes. The zero value is the whole model.
type part struct {
	from, to, layers int
	rank             *slice.Rank
	role             engine.StageOptions
}

func (p part) isWhole() bool  { return p.role == engine.StageOptions{} }
func (p part) isHelper() bool { return p.rank != nil && p.rank.Helper() }

// scale reduces the times of a whole model to those of the part.
func (p part) scale(o Options) Options {
	if p.isWhole() {
		return o
	}
	own, all := p.to-p.from, p.layers
	if p.rank != nil {
		own, all = p.rank.Shares[p.rank.Index], 0
		for _, share := range p.rank.Shares {
			all += share
		}
	}
	o.StepTime = o.StepTime * time.Duration(own) / time.Duration(all)
	o.TokenTime = o.TokenTime * time.Duration(own) / time.Duration(all)
	return o
}

// mask makes the exported KV of the part useless to any other.
func (p part) mask() uint64 {
	if p.isWhole() {
		return 0
	}
	h := fnv.New64a()
	h.Write([]byte(slice.Part{From: p.from, To: p.to, Rank: p.rank, Sparse: p.role.CutsGraph()}.String()))
	return h.Sum64()
}

// vector is what parts exchange for one token.
type vector [embeddingWidth]float32

// vectorOf spreads a hash over integers of which the largest is 127. Such vectors pass the 8-bit
// encoding of partial sums unchanged, and their sums are exact.
func vectorOf(hash uint64, salt int) (v vector) {
	hash = mix(hash + mix(uint64(salt)+1))
	v[0] = 127
	for i := 1; i < len(v); i++ {
		v[i] = float32(hash >> (7 * i) & 127)
	}
	return v
}

// vectors concatenates the vectors of hashes.
func vectors(hashes []uint64, salt int) []float32 {
	all := make([]float32, 0, len(hashes)*embeddingWidth)
	for _, hash := range hashes {
		v := vectorOf(hash, salt)
		all = append(all, v[:]...)
	}
	return all
}

// hashesOf hashes each vector of rows.
func hashesOf(rows []float32) (hashes []uint64) {
	for v := range slices.Chunk(rows, embeddingWidth) {
		var hash uint64
		for _, x := range v {
			hash = fold(hash, uint64(int64(x)))
		}
		hashes = append(hashes, hash)
	}
	return hashes
}

// DecodeStage implements engine.StageBackend for a stage that Load has made.
func (b *Backend) DecodeStage(batch *engine.Batch, in, out []float32) error {
	b.own("DecodeStage")
	defer b.release()
	role, values := b.part.role, batch.Len()*embeddingWidth
	fits := func(rows []float32, wanted bool) bool { return wanted && len(rows) == values || !wanted && rows == nil }
	isStage := !b.part.isWhole() && !role.Rank
	if !isStage || !fits(in, role.Input) || !fits(out, role.Output) {
		return b.faultLocked("DecodeStage of %d tokens with %d values in and %d out, as %+v", batch.Len(), len(in), len(out), role)
	}
	if err := b.decode(batch); err != nil {
		return err
	}
	if role.Input {
		b.expect("activations", batch, in, vectors(b.mu.states, b.part.from))
	}
	if role.Output {
		copy(out, vectors(b.mu.states, b.part.to))
	}
	return nil
}

// DecodeRank implements engine.RankBackend for a rank that Load has made. A step has one sum.
func (b *Backend) DecodeRank(batch *engine.Batch, exchange func(*engine.Partial) error) error {
	b.own("DecodeRank")
	defer b.release()
	rank := b.part.rank
	if rank == nil {
		return b.faultLocked("DecodeRank as %+v", b.part.role)
	}
	send := func(p *engine.Partial) error {
		b.mu.Unlock()
		defer b.mu.Lock()
		return exchange(p)
	}
	var inputs []uint64 // what the shares are computed from
	if rank.Experts {
		routed := b.route(batch)
		inputs = hashesOf(routed.Rows)
		if err := send(routed); err != nil {
			return err
		}
	}
	if err := b.decode(batch); err != nil {
		return err
	}
	if !rank.Experts {
		inputs = b.mu.states
	}
	sum := &engine.Partial{Rows: vectors(inputs, rank.Index)}
	if err := send(sum); err != nil {
		b.mu.kv.scramble(batch)
		return err
	}
	want := make([]float32, len(inputs)*embeddingWidth)
	for index := range rank.Shares {
		for i, x := range vectors(inputs, index) {
			want[i] += x
		}
	}
	b.expect("sums", batch, sum.Rows, want)
	return nil
}

// route is the work of the expert helpers for a batch.
func (b *Backend) route(batch *engine.Batch) *engine.Partial {
	hashes := make([]uint64, batch.Len())
	for i, t := range batch.Tokens {
		hashes[i] = rowValue(t, int(batch.Pos[i]), b.options.Weights)
	}
	return &engine.Partial{Rows: vectors(hashes, 0), Routes: make([]float32, batch.Len())}
}

// expect compares what other parts have sent for the last batch. A difference is a fault, and
// spoils the entry's row and all that follows from it.
func (b *Backend) expect(what string, batch *engine.Batch, got, want []float32) {
	spoilt := map[engine.SeqID]bool{}
	for i, seq := range batch.Seq {
		at := i * embeddingWidth
		if !spoilt[seq] && vector(got[at:]) != vector(want[at:]) {
			if b.options.Miscompute == nil || !slices.ContainsFunc(b.mu.kv.sequences[seq], func(r row) bool { return r.token == Fragile }) {
				b.faultLocked("the %s at position %d of sequence %d do not match this part's KV", what, batch.Pos[i], seq)
			}
			b.mu.kv.sequences[seq][batch.Pos[i]].value++
			b.mu.kv.folded[seq] = folded{}
			spoilt[seq] = true
		}
		if spoilt[seq] {
			b.mu.states[i] = mix(b.mu.states[i] + 1)
		}
	}
}

// helper is a fake engine.Experts.
type helper struct {
	index   int
	options Options
}

func (h helper) Apply(p *engine.Partial) error {
	inputs := hashesOf(p.Rows)
	time.Sleep(h.options.stepTime(len(inputs)))
	copy(p.Rows, vectors(inputs, h.index))
	return nil
}

func (helper) Close() {}
