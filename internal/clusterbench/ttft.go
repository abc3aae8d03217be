package clusterbench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"tandem/internal/trial"
)

// Sources of the KV of a row.
const (
	sourcePrefill = "local prefill"
	sourceRAM     = "RAM"
	sourceDisk    = "disk"
	sourcePeer    = "peer cache"
	sourceRemote  = "remote prefill"
	sourceShared  = "shared prefill"
)

// helperRest is how long after its last trial a node is known to be idle, and so may share a prefill.
const helperRest = 500 * time.Millisecond

const oneNode = "it takes two nodes that have the model and can be measured"

// planTTFT makes a row for everything that can be measured, and records why the rest cannot.
func (b *bench) planTTFT() {
	for _, n := range b.nodes {
		noDisk := ""
		if n.status.KV.Disk.Budget == 0 {
			noDisk = n.name + " has no disk tier (--kv-disk)"
		}
		b.planSeries(Series{Node: n.name, Source: sourcePrefill}, "", n)
		b.planSeries(Series{Node: n.name, Source: sourceRAM}, n.noCache(), n)
		b.planSeries(Series{Node: n.name, Source: sourceDisk}, cmp.Or(n.noCache(), noDisk), n)
		for _, peer := range b.peersOf(n) {
			b.planLink(n, peer)
		}
	}
	if len(b.nodes) == 1 {
		b.report.miss(sourcePeer, oneNode)
		b.report.miss(sourceRemote, oneNode)
	}
}

func (b *bench) planLink(n, peer *node) {
	if why := cmp.Or(n.noCache(), peer.noCache()); why != "" {
		b.report.miss(fmt.Sprintf("%s: KV from %s", n.name, peer.name), why)
		return
	}
	var usable []string
	for _, t := range n.transportsFrom(peer) {
		if t.Problem != "" {
			b.report.miss(fmt.Sprintf("%s from %s to %s", transportName(t.Transport), peer.name, n.name), redact(t.Problem))
			continue
		}
		usable = append(usable, t.Transport)
		b.report.Links = append(b.report.Links, Link{From: peer.name, To: n.name, Transport: t.Transport})
	}
	for _, source := range []string{sourcePeer, sourceRemote} {
		for _, t := range usable {
			b.planSeries(Series{Node: n.name, Source: source, From: peer.name, Transport: t}, "", n, peer)
		}
	}
}

// readGoodput takes the nodes' figures of their links, which the benchmark's transfers have
// refreshed. Those of a node that does not answer stay unknown.
func (b *bench) readGoodput(ctx context.Context) {
	for _, n := range b.nodes {
		if b.readStatus(ctx, n) != nil {
			continue
		}
		for _, peer := range b.peersOf(n) {
			for _, t := range n.transportsFrom(peer) {
				if i := slices.Index(b.report.Links, Link{From: peer.name, To: n.name, Transport: t.Transport}); i >= 0 {
					b.report.Links[i].Goodput = t.Goodput
				}
			}
		}
	}
}

// planSeries adds the rows of a series, unless there is an obstacle.
func (b *bench) planSeries(s Series, obstacle string, nodes ...*node) {
	if obstacle != "" {
		b.report.miss(s.Node+": "+s.label(), obstacle)
		return
	}
	for _, tokens := range b.Lengths {
		if i := slices.IndexFunc(nodes, func(n *node) bool { return !n.holds(tokens) }); i >= 0 {
			b.report.miss(fmt.Sprintf("%s tokens on %s", count(tokens), nodes[i].name), fmt.Sprintf("its context has %s tokens (--ctx)", count(nodes[i].model.Context)))
			continue
		}
		b.report.TTFT = append(b.report.TTFT, &TTFTRow{Series: s, Tokens: tokens})
	}
}

func (b *bench) peersOf(n *node) []*node {
	return slices.DeleteFunc(slices.Clone(b.nodes), func(other *node) bool { return other == n })
}

func (b *bench) nameOf(id string) string {
	if i := slices.IndexFunc(b.nodes, func(n *node) bool { return n.id == id }); i >= 0 {
		return b.nodes[i].name
	}
	if i := slices.IndexFunc(b.members, func(m member) bool { return m.ID == id }); i >= 0 {
		return b.members[i].Name
	}
	return "a new node"
}

// measureTTFT takes one sample of each row of a prompt length.
func (b *bench) measureTTFT(ctx context.Context, tokens int) {
	for _, n := range b.nodes {
		b.measureCached(ctx, n, tokens)
		for _, peer := range b.peersOf(n) {
			for _, row := range b.report.rows(n.name, sourceRemote, peer.name, tokens) {
				r := trial.Request{Source: trial.Remote, From: peer.id, Prompt: b.prompt(tokens), DiskCache: needsDisk(tokens, n, peer)}
				if b.sample(ctx, row, n, r) != nil {
					b.awaitIdle(ctx, peer.id) // it may still prefill
				}
				b.evict(ctx, n, peer)
			}
			for _, row := range b.report.rows(n.name, sourceShared, peer.name, tokens) {
				pause(ctx, helperRest)
				_ = b.sample(ctx, row, n, trial.Request{Source: trial.Shared, From: peer.id, Prompt: b.prompt(tokens)}) // the row records a failure
				b.evict(ctx, n)
			}
		}
	}
}

// measureCached prefills a prompt on a node, and then gets it from that node's cache in every way.
func (b *bench) measureCached(ctx context.Context, holder *node, tokens int) {
	defer b.evict(ctx, holder)
	prompt := b.prompt(tokens)
	own := func(source, as string) (failure error) {
		for _, row := range b.report.rows(holder.name, source, "", tokens) {
			failure = b.sample(ctx, row, holder, trial.Request{Source: as, Prompt: prompt, DiskCache: true})
		}
		return failure
	}
	if err := own(sourcePrefill, trial.Local); err != nil {
		for _, row := range b.report.TTFT {
			if row.Tokens == tokens && row.holder() == holder.name {
				row.fail(ctx, err)
			}
		}
		return
	}
	_ = own(sourceRAM, trial.Local) // the rows record their failures
	for _, n := range b.peersOf(holder) {
		for _, row := range b.report.rows(n.name, sourcePeer, holder.name, tokens) {
			_ = b.sample(ctx, row, n, trial.Request{Source: trial.Fetched, From: holder.id, Prompt: prompt, DiskCache: needsDisk(tokens, n)})
			b.evict(ctx, n)
		}
	}
	_ = own(sourceDisk, trial.Disk)
}

// sample adds a measurement to a row, or the reason why there is none.
func (b *bench) sample(ctx context.Context, row *TTFTRow, n *node, r trial.Request) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	b.progress("%s: %s, %s tokens", n.name, row.label(), count(row.Tokens))
	pause(ctx, settleTime)
	r.Transport, r.Isolated = row.Transport, true
	result, err := b.trial(ctx, n.id, r, nil)
	if err == nil {
		err = verify(row.Source, r, result)
	}
	if err != nil {
		row.fail(ctx, err)
		return err
	}
	row.Samples = append(row.Samples, result.TTFT)
	if result.PageCache {
		b.report.note(n.name + " could not empty the system's page cache, so its disk figures may be too good.")
	}
	for i, e := range result.Estimates {
		s := b.seriesOf(n, e, result.KV)
		measurable := slices.ContainsFunc(b.nodes, func(peer *node) bool { return peer.id == e.From })
		if s.Source == sourceShared && measurable && b.report.row(s, row.Tokens) == nil { // only the node knows with whom it can share
			b.report.TTFT = append(b.report.TTFT, &TTFTRow{Series: s, Tokens: row.Tokens})
		}
		if s == row.Series {
			row.estimates = append(row.estimates, e.Seconds)
		}
		if i == 0 {
			row.picks = append(row.picks, s)
		}
	}
	return nil
}

// seriesOf finds the series that an estimate of the scheduler is about.
func (b *bench) seriesOf(n *node, e trial.Estimate, kv trial.KV) Series {
	s := Series{Node: n.name, Source: sourcePrefill}
	switch {
	case e.Source == trial.Fetched:
		s.Source, s.From, s.Transport = sourcePeer, b.nameOf(e.From), e.Transport
	case e.Source == trial.Remote:
		s.Source, s.From, s.Transport = sourceRemote, b.nameOf(e.From), e.Transport
	case e.Source == trial.Shared:
		s.Source, s.From = sourceShared, b.nameOf(e.From)
	case kv.DiskBlocks > 0:
		s.Source = sourceDisk
	case kv.RAMBlocks > 0:
		s.Source = sourceRAM
	}
	return s
}

// verify refuses a trial whose KV did not come from its source. A node falls back to prefill
// when a source fails, and that time must not pass for the source's.
func verify(source string, r trial.Request, got trial.Result) error {
	// Hybrid models resume at a checkpoint, which lies up to a block and 16 tokens before the end.
	least := max(len(r.Prompt)-got.BlockTokens-16, 1)
	own := got.RAMBlocks + got.DiskBlocks
	supplied := got.CachedTokens
	switch source {
	case sourcePrefill:
		if got.CachedTokens > 0 {
			return errors.New("the prompt was already cached")
		}
		return nil
	case sourceRAM:
		if got.DiskBlocks > 0 {
			return errors.New("the prompt does not fit in RAM (--kv-ram)")
		}
	case sourceDisk:
		if got.RAMBlocks > 0 {
			return errors.New("the disk tier did not take the blocks; it may be full or slow, or --kv-touches is above 1")
		}
	default:
		supplied = got.PeerBlocks * got.BlockTokens
		switch {
		case got.PeerError != "":
			return fmt.Errorf("the transfer failed: %s", got.PeerError)
		case own > 0:
			return errors.New("the node still had blocks of the prompt")
		case supplied > 0 && r.Transport != "" && got.Transport != r.Transport:
			return fmt.Errorf("the node fell back to %s", transportName(got.Transport))
		}
	}
	if supplied < least {
		return fmt.Errorf("only %s of %s tokens came from there: the cache is too small for the prompt, or the engine found prefill faster", count(supplied), count(len(r.Prompt)))
	}
	return nil
}
