package kvtransfer

import (
	"crypto/rand"

	"tandem/cluster/member"
	"tandem/internal/trial"
	"tandem/node/engine"
	"tandem/node/internal/kvcache"
	"tandem/scheduler"
	"tandem/xfer"
)

// forcedEstimateMs replaces the estimate of a forced transfer, so that a slow one is measured
// instead of abandoned.
const forcedEstimateMs = 60_000

// beginTrial records what this node has of a trial's prompt, and adapts the request.
func beginTrial(c *trial.Control, b *kvcache.Sequence, r *engine.Request) {
	all, inRAM := b.LocalBlocks()
	c.Record(func(kv *trial.KV) {
		kv.BlockTokens, kv.RAMBlocks, kv.DiskBlocks = b.Model.BlockTokens, inRAM, all-inRAM
	})
	c.Stored = b.Done()
	if c.Isolated {
		r.Salt = rand.Text() // no slot has it; the blocks keep their tenant
		r.NoDrafts = true    // they would succeed too often on a synthetic prompt
	}
}

// recordTransfer tells a trial what came from its peer.
func recordTransfer(c *trial.Control, s *fetchSource) {
	c.Record(func(kv *trial.KV) {
		kv.PeerBlocks, kv.Transport = s.total.Blocks, string(s.transport)
		if s.total.Err != nil {
			kv.PeerError = s.total.Err.Error()
		}
	})
}

// recordEstimates tells a trial what the scheduler would do.
func (tr *Transfers) recordEstimates(c *trial.Control, d scheduler.Decision) {
	ways := d.Ways
	if len(ways) == 0 {
		ways = []scheduler.Way{{Kind: scheduler.Local, Ms: d.EstimateMs}}
	}
	estimates := make([]trial.Estimate, len(ways))
	for i, w := range ways {
		estimates[i] = trial.Estimate{Source: string(w.Kind), From: string(w.From), Seconds: w.Ms / 1000}
		if w.From != "" {
			estimates[i].Transport = string(tr.bulk.way(w.From))
		}
	}
	c.Record(func(kv *trial.KV) { kv.Estimates = estimates })
}

// forcedFetch is the transfer that a trial asks for, if any.
func forcedFetch(c *trial.Control, b *kvcache.Sequence) []scheduler.Fetch {
	first, _ := b.LocalBlocks()
	blocks := (len(b.Prompt)-1)/b.Model.BlockTokens - first
	if c.From == "" || c.Source == trial.Shared || blocks <= 0 {
		return nil
	}
	return []scheduler.Fetch{{From: member.ID(c.From), First: first, Blocks: blocks, Ms: forcedEstimateMs, Made: c.Source == trial.Remote}}
}

// transports returns the transport for blocks from a peer, and the connection beside it.
func (tr *Transfers) transports(from member.ID, c *trial.Control) (way, carrier xfer.Transport) {
	way, carrier = tr.bulk.way(from), tr.bulk.network(from)
	if c != nil && c.Transport != "" {
		way = xfer.Transport(c.Transport)
	}
	if way == xfer.TCP || way == xfer.QUIC {
		carrier = way
	}
	return way, carrier
}
