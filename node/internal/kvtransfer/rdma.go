package kvtransfer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"tandem/cluster/member"
	"tandem/kvstore"
	"tandem/node/internal/reports"
	"tandem/xfer/fabric"
)

// rdma is the memory of KV blocks as other nodes read it, and this node's way to read
// theirs. It has neither encryption nor authentication: it is there only where the
// operator trusts the network (--rdma).
type rdma struct {
	endpoint *fabric.Endpoint
	store    *kvstore.Store
	info     fabric.Info
	log      *slog.Logger

	mu         sync.Mutex
	complained map[string]string // of each node, what was logged last
}

// openRDMA makes the memory of the store readable. Without an error n.rdma is set, or
// n.rdmaOff says why not.
func (tr *Transfers) openRDMA() error {
	tr.rdmaOff = "RDMA is off on that node: enable it with --rdma auto on a trusted network"
	if tr.env.Config.RDMA == "off" {
		return nil
	}
	err := tr.tryRDMA()
	if err == nil {
		return nil
	}
	tr.rdmaOff = "RDMA is unavailable on that node: " + err.Error()
	if tr.env.Config.RDMA == "require" {
		return fmt.Errorf("--rdma require: %w", err)
	}
	tr.env.Log.Warn("RDMA is unavailable; KV transfers use QUIC and TCP", "error", err)
	return nil
}

func (tr *Transfers) tryRDMA() error {
	if tr.cache == nil {
		return errors.New("the prefix cache is disabled: --kv-ram is 0")
	}
	region := tr.cache.Store.Region()
	if region == nil {
		return errors.New("the memory for KV blocks is part of the Go heap in this build")
	}
	address, err := RDMAAddress(tr.env.Config)
	if err != nil {
		return err
	}
	e, err := fabric.Open(fabric.Options{Provider: tr.env.Config.RDMAProvider, Address: address, Region: region, Log: tr.env.Log})
	if err != nil {
		return err
	}
	tr.rdma = &rdma{endpoint: e, store: tr.cache.Store, info: e.Info(), log: tr.env.Log, complained: map[string]string{}}
	if !tr.rdma.info.RDMA {
		tr.env.Log.Warn("KV transfers use a software RDMA provider, which is for tests and slower than TCP", "provider", tr.rdma.info.Provider)
	}
	tr.env.Log.Info("KV can be read by RDMA, without encryption", "provider", tr.rdma.info.Provider, "libfabric", tr.rdma.info.Library, "address", address)
	return nil
}

// CloseRDMA closes the endpoint. If that fails, a device may still write to the prefix cache's
// memory, which therefore stays mapped.
func (tr *Transfers) CloseRDMA() error {
	if tr.rdma == nil {
		return nil
	}
	err := tr.rdma.endpoint.Close()
	if err != nil {
		tr.cache.Store.Spare(1)
	}
	return err
}

// rotate cuts off all who read this node's memory; they ask for the new key.
func (r *rdma) rotate() {
	if _, err := r.endpoint.Rotate(); err != nil {
		r.log.Warn("KV block memory is no longer readable by RDMA", "error", err)
	}
}

// measure reads some bytes of another node's memory, whatever they are, and returns
// bytes/s.
func (r *rdma) measure(ctx context.Context, p *fabric.Peer, length uint64) (float64, error) {
	bytes := int(min(probeBytes, length))
	spare := r.store.Spare(bytes)
	for spare == nil && bytes > probeBytes/8 { // blocks that are evicted lie apart
		bytes /= 2
		spare = r.store.Spare(bytes)
	}
	if spare == nil {
		return 0, errNoSpare
	}
	rate, err := readRate(bytes, func(n int) error { return p.Read(ctx, []fabric.Op{{Local: spare.Bytes()[:n]}}) })
	if errors.Is(err, fabric.ErrUnfenced) {
		return 0, err // that memory is lost
	}
	spare.Release()
	return rate, err
}

var errNoSpare = errors.New("no free memory to probe the transport")

// firstReadBytes take half a second at 1 Mbit/s.
const firstReadBytes = 64 << 10

// readRate returns the bytes/s of reads that grow up to limit bytes. It stops once a read takes
// probeEnough, so a slow link gets a rate and no timeout.
func readRate(limit int, read func(bytes int) error) (float64, error) {
	bytes := min(firstReadBytes, limit)
	if err := read(bytes); err != nil { // connects
		return 0, err
	}
	for ; ; bytes = min(4*bytes, limit) {
		start := time.Now()
		if err := read(bytes); err != nil {
			return 0, err
		}
		if took := time.Since(start); bytes == limit || took >= probeEnough {
			return float64(bytes) / max(took, time.Microsecond).Seconds(), nil
		}
	}
}

// complain logs why a node cannot be read, once for each reason.
func (r *rdma) complain(node string, err error) {
	r.mu.Lock()
	again := r.complained[node] == err.Error()
	r.complained[node] = err.Error()
	r.mu.Unlock()
	if !again {
		r.log.Warn("RDMA reads from a node failed; falling back to QUIC and TCP", "node", node, "provider", r.info.Provider, "error", err,
			"remedy", "run `tandem doctor` on both nodes, and check that their --rdma-interface addresses reach each other")
	}
}

// slow warns of a provider that is there and does not do what it is for.
func (r *rdma) slow(node string, rate, other float64) {
	r.log.Warn("RDMA is slower than TCP and not used: check that the provider uses a hardware device, and check its link", "node", node, "provider", r.info.Provider,
		"megabytes_per_second", rate/1e6, "over_tcp", other/1e6)
}

// RDMAStatus tells of RDMA for people.
type RDMAStatus struct {
	Provider string `json:"provider,omitempty"`
	Hardware bool   `json:"hardware,omitempty"`
	Library  string `json:"libfabric,omitempty"`
	Off      string `json:"off,omitempty"` // why it cannot be used
}

func (tr *Transfers) RDMAStatus() *RDMAStatus {
	switch {
	case tr.env.Config.RDMA == "off":
		return nil
	case tr.rdma == nil:
		return &RDMAStatus{Off: tr.rdmaOff}
	}
	return &RDMAStatus{Provider: tr.rdma.info.Provider, Hardware: tr.rdma.info.RDMA, Library: tr.rdma.info.Library}
}

// PeerHasRDMADevice reports whether a peer has an RDMA device.
func (tr *Transfers) PeerHasRDMADevice(id member.ID) bool {
	return slices.Contains(tr.fleet.Snapshot()[id].Load.Capabilities, reports.CapRDMADevice)
}
