package kvtransfer

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"tandem/cluster/member"
	"tandem/node/internal/reports"
	"tandem/xfer"
)

// serviceProbe sends as many bytes as it is asked for, so that the way can be
// measured.
const serviceProbe = "kv/probe"

// Measuring ways.
const (
	probeBytes    = 8 << 20 // 70 ms at 1 Gbit/s
	probeBytesMax = 64 << 20
	probeTime     = 5 * time.Second
	probeRounds   = 4                      // the best one counts
	probeEnough   = 200 * time.Millisecond // after it no other round begins
	probeEvery    = 10 * time.Minute       // at most, while a figure is in doubt
	slowEvery     = 6 * time.Hour          // while a path is slower than it once was
	rttEvery      = 30 * time.Second
	recheckEvery  = time.Minute            // at most, while transfers contradict a figure
	measuredMin   = 4 << 20                // fewer bytes say little of a way,
	measuredTime  = 100 * time.Millisecond // unless they should take so long
	failedTerm    = time.Minute
	// slowShare of the best that was measured is an alarm: a cable, a port or a
	// driver has gone wrong.
	slowShare = 0.5
	// doubtShare of the expected rate puts a figure in doubt.
	doubtShare = 0.75
	// quicShare: QUIC costs several times the processor time of TLS over TCP for each
	// byte, so it must be faster by that to be taken.
	quicShare = 1.1
)

// bulkWays are the measured ways on which KV blocks come from other nodes.
type bulkWays struct {
	warn func(peer member.ID, goodput, best float64)
	// forced is taken whenever it works, whatever the others measure; "auto" matches none.
	forced xfer.Transport

	mu   sync.Mutex
	ways map[member.ID]map[xfer.Transport]*bulkWay
}

// bulkWay is one transport from one node.
type bulkWay struct {
	goodput      float64 // bytes/s, smoothed; 0: not measured
	best         float64 // that was ever measured
	measured     time.Time
	problem      string // why it cannot be used
	until        time.Time
	alarmed      bool
	doubted      bool // the last rate was unexpectedly low
	contradicted bool // a transfer was much slower than the figure, and no probe has confirmed it since
	open         bool // memory: it is there
}

func newBulkWays(warn func(member.ID, float64, float64)) *bulkWays {
	return &bulkWays{warn: warn, ways: map[member.ID]map[xfer.Transport]*bulkWay{}}
}

func (b *bulkWays) getLocked(peer member.ID, t xfer.Transport) *bulkWay {
	if b.ways[peer] == nil {
		b.ways[peer] = map[xfer.Transport]*bulkWay{}
	}
	w := b.ways[peer][t]
	if w == nil {
		w = &bulkWay{}
		b.ways[peer][t] = w
	}
	return w
}

// way is the transport to take: the fastest one that is there and has not failed
// lately. TCP where nothing is known.
func (b *bulkWays) way(peer member.ID) xfer.Transport {
	return b.fastest(peer, xfer.TCP, xfer.QUIC, xfer.Shared, xfer.RDMA)
}

// network is the connection to take.
func (b *bulkWays) network(peer member.ID) xfer.Transport {
	return b.fastest(peer, xfer.TCP, xfer.QUIC)
}

// fastest is the best of some transports; of those that are equal, the first.
func (b *bulkWays) fastest(peer member.ID, all ...xfer.Transport) xfer.Transport {
	b.mu.Lock()
	defer b.mu.Unlock()
	if slices.Contains(all, b.forced) && b.rateLocked(peer, b.forced) >= 0 {
		return b.forced
	}
	best, rate := all[0], 0.0
	for i, t := range all {
		if r := b.rateLocked(peer, t); i == 0 || r > rate {
			best, rate = t, r
		}
	}
	return best
}

// rateLocked is what a transport is worth, in bytes/s; below 0: it cannot be used.
func (b *bulkWays) rateLocked(peer member.ID, t xfer.Transport) float64 {
	w := b.getLocked(peer, t)
	memory := t == xfer.Shared || t == xfer.RDMA
	switch {
	case time.Now().Before(w.until) || memory && !w.open:
		return -1
	case t == xfer.QUIC:
		return w.goodput / quicShare
	}
	return w.goodput
}

// opened starts the figures of a transport afresh: memory was mapped, or TCP takes another network.
func (b *bulkWays) opened(peer member.ID, t xfer.Transport, goodput float64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	*b.getLocked(peer, t) = bulkWay{open: true, goodput: goodput, best: goodput, measured: time.Now()}
}

// closed notes that it is not there any more.
func (b *bulkWays) closed(peer member.ID, t xfer.Transport, why string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	*b.getLocked(peer, t) = bulkWay{problem: why}
}

// moved learns from bytes that came.
func (b *bulkWays) moved(peer member.ID, t xfer.Transport, bytes int64, took time.Duration) {
	b.mu.Lock()
	enough := cmp.Or(b.getLocked(peer, t).goodput*measuredTime.Seconds(), measuredMin)
	b.mu.Unlock()
	if float64(bytes) >= min(enough, measuredMin) && took > 0 {
		b.measured(peer, t, float64(bytes)/took.Seconds(), false)
	}
}

// measured learns a rate, in bytes/s. A probe that confirms a low figure ends the doubt about it.
func (b *bulkWays) measured(peer member.ID, t xfer.Transport, rate float64, probed bool) {
	b.mu.Lock()
	w := b.getLocked(peer, t)
	low := rate < doubtShare*w.goodput
	if probed && w.contradicted { // two measurements outweigh the old figure
		w.goodput = rate
		w.contradicted = low
	} else if low && !probed && (t == xfer.TCP || t == xfer.QUIC) { // both use the same wire
		b.getLocked(peer, xfer.TCP).contradicted = true
		b.getLocked(peer, xfer.QUIC).contradicted = true
	}
	w.doubted = low || !probed && rate < doubtShare*w.best
	// Nothing is faster by accident, but much is slower: of other work on either machine.
	w.goodput = max(rate, (w.goodput+rate)/2)
	w.measured, w.problem, w.until = time.Now(), "", time.Time{}
	w.best = max(w.best, w.goodput)
	slow := w.goodput < w.best*slowShare && t != xfer.Shared // memory is slow only while the machine is busy
	alarm := slow && !w.alarmed
	w.alarmed = slow
	goodput, best := w.goodput, w.best
	b.mu.Unlock()
	if alarm {
		b.warn(peer, goodput, best)
	}
}

// inDoubt reports whether a probe could correct a figure that no recent transfer has refreshed.
func (b *bulkWays) inDoubt(peer member.ID, t xfer.Transport) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	w := b.getLocked(peer, t)
	age := time.Since(w.measured)
	return w.goodput == 0 || w.problem != "" || w.doubted && age >= probeEvery || w.alarmed && age >= slowEvery
}

// contradicted reports whether a transfer has called the figures of a peer's link into question.
func (b *bulkWays) contradicted(peer member.ID) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.getLocked(peer, xfer.TCP).contradicted || b.getLocked(peer, xfer.QUIC).contradicted
}

// failed notes that a way cannot be used for a while.
func (b *bulkWays) failed(peer member.ID, t xfer.Transport, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	w := b.getLocked(peer, t)
	w.problem, w.until = err.Error(), time.Now().Add(failedTerm)
	w.contradicted = false
}

// goodput is that of the way that would be taken, in bytes/s; 0: not measured.
func (b *bulkWays) goodput(peer member.ID) float64 {
	way := b.way(peer)
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.getLocked(peer, way).goodput
}

// networkGoodput is that of the connections.
func (b *bulkWays) networkGoodput(peer member.ID) float64 {
	way := b.network(peer)
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.getLocked(peer, way).goodput
}

// forget drops what is known of a node that is gone.
func (b *bulkWays) forget(peer member.ID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.ways, peer)
}

// BulkWay is one way on which blocks come from a node, for people.
type BulkWay struct {
	Transport string  `json:"transport"`
	Goodput   float64 `json:"goodput"` // bytes/s; 0: not measured
	Used      bool    `json:"used,omitempty"`
	Slow      bool    `json:"slow,omitempty"` // less than half of what it was
	Problem   string  `json:"problem,omitempty"`
}

// list tells of all ways of a node.
func (b *bulkWays) list(peer member.ID) []BulkWay {
	used := b.way(peer)
	b.mu.Lock()
	defer b.mu.Unlock()
	var out []BulkWay
	for _, t := range slices.Sorted(maps.Keys(b.ways[peer])) {
		w := b.ways[peer][t]
		if w.goodput > 0 || w.problem != "" {
			out = append(out, BulkWay{Transport: string(t), Goodput: w.goodput, Used: t == used, Slow: w.alarmed, Problem: w.problem})
		}
	}
	return out
}

// probe measures a network transport.
func (tr *Transfers) probe(ctx context.Context, id member.ID, t xfer.Transport) error {
	return tr.bulk.probe(ctx, id, t, func(ctx context.Context) (float64, error) {
		return tr.probeOnce(ctx, id, t, cmp.Or(tr.env.Config.ProbeSize, probeBytes))
	})
}

// sampler measures a transport once, in bytes/s.
type sampler func(context.Context) (float64, error)

// probe records the best of several samples, because other work on either machine distorts a short
// one.
func (b *bulkWays) probe(ctx context.Context, id member.ID, t xfer.Transport, sample sampler) error {
	ctx, cancel := context.WithTimeout(ctx, probeTime)
	defer cancel()
	start, best := time.Now(), 0.0
	for round := 0; round < probeRounds && time.Since(start) < probeEnough; round++ {
		rate, err := sample(ctx)
		if err != nil {
			return err
		}
		best = max(best, rate)
	}
	b.measured(id, t, best, true)
	return nil
}

// probeOnce moves size bytes, or as many as come until the deadline of ctx, and returns
// bytes/s.
func (tr *Transfers) probeOnce(ctx context.Context, id member.ID, t xfer.Transport, size int64) (float64, error) {
	lanes := xfer.BulkLanes(t)
	var all sync.WaitGroup
	errs := make([]error, lanes)
	streams := make([]*xfer.Stream, lanes)
	for lane := range lanes {
		all.Go(func() { streams[lane], errs[lane] = tr.mesh.Link.OpenBulk(ctx, id, serviceProbe, t, lane) })
	}
	all.Wait()
	defer func() {
		for _, s := range streams {
			if s != nil {
				s.Close()
			}
		}
	}()
	if err := cmp.Or(errs...); err != nil {
		return 0, err
	}
	start := time.Now() // connections are not counted: they stay
	var came atomic.Int64
	for lane, s := range streams {
		all.Go(func() {
			n, err := probeLane(s, size/int64(lanes))
			came.Add(n)
			errs[lane] = err
		})
	}
	all.Wait()
	rate := float64(came.Load()) / max(time.Since(start), time.Microsecond).Seconds()
	if err := cmp.Or(errs...); err != nil && (rate == 0 || !errors.Is(context.Cause(ctx), context.DeadlineExceeded)) {
		return 0, err
	}
	return rate, nil
}

// probeLane asks for some bytes, and returns how many came.
func probeLane(s io.ReadWriter, bytes int64) (int64, error) {
	if err := xfer.WriteMessage(s, binary.BigEndian.AppendUint32(nil, uint32(bytes))); err != nil {
		return 0, err
	}
	n, err := io.Copy(io.Discard, s)
	if err == nil && n != bytes {
		err = fmt.Errorf("received %d bytes, expected %d", n, bytes)
	}
	return n, err
}

// serveProbe sends bytes that nobody needs.
func (tr *Transfers) serveProbe(ctx context.Context, s *xfer.Stream) error {
	data, err := xfer.ReadMessage(s, 4)
	if err != nil || len(data) != 4 {
		return fmt.Errorf("a probe of %d bytes: %w", len(data), cmp.Or(err, io.ErrUnexpectedEOF))
	}
	left := int(binary.BigEndian.Uint32(data))
	if left > probeBytesMax {
		return fmt.Errorf("a probe asks for %d bytes; at most %d", left, probeBytesMax)
	}
	s.SetWriteDeadline(time.Now().Add(probeTime))
	piece := make([]byte, 256<<10)
	for left > 0 {
		n, err := s.Write(piece[:min(left, len(piece))])
		if err != nil {
			return err
		}
		left -= n
	}
	return nil
}

// Transports lists the measured transports from a node.
func (tr *Transfers) Transports(id member.ID) []BulkWay { return tr.bulk.list(id) }

// Links are the ways to this node that were measured.
func (tr *Transfers) Links() []reports.LinkLoad {
	var out []reports.LinkLoad
	for id, v := range tr.fleet.Snapshot() {
		if goodput := tr.bulk.goodput(id); goodput > 0 || v.RTT > 0 {
			out = append(out, reports.LinkLoad{From: id, Goodput: reports.Rounded(goodput), RTTMs: math.Round(v.RTT.Seconds()*1e5) / 100})
		}
	}
	slices.SortFunc(out, func(a, b reports.LinkLoad) int { return cmp.Compare(a.From, b.From) })
	return out
}
