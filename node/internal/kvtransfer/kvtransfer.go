// Package kvtransfer moves KV blocks between nodes. For each sequence it chooses among local
// prefill, fetching and remote prefill, and pulls over the fastest measured transport: TCP,
// QUIC, shared memory or RDMA.
package kvtransfer

import (
	"sync"
	"sync/atomic"

	"tandem/cluster/member"
	"tandem/internal/chanlock"
	"tandem/internal/platform"
	"tandem/node/internal/fleet"
	"tandem/node/internal/kvcache"
	"tandem/node/internal/mesh"
	"tandem/node/internal/proc"
	"tandem/node/internal/selfbench"
	"tandem/xfer"
)

// Transfers owns the transports for KV blocks and their measurements.
type Transfers struct {
	HasRDMADevice bool // at the start, whether or not it is used

	env   *proc.Env
	mesh  *mesh.Mesh
	fleet *fleet.Fleet
	cache *kvcache.Cache // nil: no prefix cache
	bench *selfbench.Bench

	bulk         *bulkWays
	probing      chanlock.Lock // this node's turn; see inTurn
	pulls        overlaps
	memory       *kvMemory    // set by Listen
	rdma         *rdma        // nil: rdmaOff says why
	rdmaOff      string       // for other nodes
	prefillWaits atomic.Int32 // remote prefills that this node is waiting for
	cuts         sync.Map     // of the last shared prefill, by model digest and helper
}

// New opens the RDMA endpoint if the settings ask for it; CloseRDMA closes it.
func New(env *proc.Env, mesh *mesh.Mesh, fleet *fleet.Fleet, cache *kvcache.Cache, bench *selfbench.Bench) (*Transfers, error) {
	tr := &Transfers{env: env, mesh: mesh, fleet: fleet, cache: cache, bench: bench, probing: chanlock.New()}
	tr.bulk = newBulkWays(func(from member.ID, goodput, best float64) {
		env.Log.Warn("KV transfer throughput has dropped: check cable, port and switch", "from", fleet.Name(from), "megabytes_per_second", goodput/1e6, "best", best/1e6)
	})
	tr.bulk.forced = xfer.Transport(env.Config.KVTransport)
	tr.HasRDMADevice = len(platform.RDMADevices()) > 0
	if err := tr.openRDMA(); err != nil {
		return nil, err
	}
	return tr, nil
}

// Listen starts to accept shared memory, and returns the services that give blocks to peers.
// sent counts those blocks.
func (tr *Transfers) Listen(prefills *kvcache.Prefills, sent func(blocks int, bytes int64)) map[string]xfer.Handler {
	tr.memory = newKVMemory(tr)
	services := map[string]xfer.Handler{serviceProbe: tr.serveProbe, serviceTurn: tr.serveTurn}
	if tr.cache != nil {
		services[xfer.ServicePull] = xfer.ServePull(tr.cache.Holder(prefills), tr.memory, sent)
		services[serviceWindow] = tr.memory.serveWindow
		services[serviceRegion] = tr.memory.serveRegion
	}
	return services
}

// Close undoes Listen, once the mesh is closed.
func (tr *Transfers) Close() error { return tr.memory.close() }

// Forget implements fleet.Transports.
func (tr *Transfers) Forget(id member.ID) { tr.bulk.forget(id) }

// Disconnect implements fleet.Transports.
func (tr *Transfers) Disconnect(id member.ID) { tr.memory.drop(id) }
