package kvadmin

import (
	"context"
	"fmt"
	"slices"
	"time"

	"tandem/kvstore/block"
	"tandem/node/internal/kvcache"
	"tandem/node/internal/rpc"
	"tandem/node/internal/runner"
	"tandem/xfer"
)

// ServiceDrop deletes a wrong prefix on a peer. The call is neither stored, repeated nor passed on.
const ServiceDrop = "kv/drop"

const (
	dropCallMax = 2 << 10
	dropTime    = 30 * time.Second
	warningTime = 24 * time.Hour
)

// dropCall names a prefix that has failed a spot check.
type dropCall struct {
	Model  string     `json:"model"`
	Finder string     `json:"finder"` // the name of the node that checked it
	Blocks []block.ID `json:"blocks"` // with all that follow them
}

// finding is the warning about the last wrong prefix.
type finding struct {
	runner.Warning
	at time.Time
}

// dropEverywhere deletes all KV that begins like a sample, since the check cannot tell where the
// fault starts. If this node is the faulty one, that costs only cache hits.
func (a *Admin) dropEverywhere(name string, m *runner.Model, s kvcache.Sample) {
	call := dropCall{Model: name, Finder: a.env.Config.Name}
	defer a.warn(call)
	if m.Pipeline != nil {
		m.Engine.ClearSlots()
		m.Pipeline.Reject(s.Tenant, s.Prompt)
		m.Engine.ClearSlots() // of requests that came meanwhile
		return
	}
	call.Blocks = m.Cache.Load().FirstBlocks(s.Tenant, s.Prompt)
	for _, peer := range a.fleet.Responding() {
		a.env.Go(func() {
			ctx, cancel := context.WithTimeout(a.env.Stopping, dropTime)
			defer cancel()
			if err := rpc.Call(ctx, a.mesh.Link, peer, ServiceDrop, call, new(bool), dropCallMax); err != nil {
				a.env.Log.Warn("a node may still have the wrong prefix; run `tandem kv evict --all` there, and restart it", "node", a.fleet.Name(peer), "error", err)
			}
		})
	}
	a.drop(call)
}

// ServeDrop implements ServiceDrop.
func (a *Admin) ServeDrop(_ context.Context, s *xfer.Stream) error {
	var call dropCall
	if err := rpc.ReadJSON(s, dropCallMax, &call); err != nil {
		return err
	}
	call.Blocks = slices.DeleteFunc(call.Blocks, block.ID.IsZero) // which would name all blocks
	if a.cache != nil && a.drop(call) > 0 {
		a.warn(call)
	}
	return rpc.WriteJSON(s, true)
}

func (a *Admin) drop(call dropCall) (blocks int) {
	defer a.fleet.AnnounceBlocks()
	return a.cache.Drop(call.Blocks, a.clearSlots)
}

// clearSlots clears all slots, because they also share beginnings that are shorter than a block.
func (a *Admin) clearSlots() {
	for _, l := range a.runner.Pool.Loaded() {
		if m := a.runner.Serving(l.Spec); m != nil {
			m.Engine.ClearSlots()
		}
	}
}

func (a *Admin) warn(call dropCall) {
	now := time.Now()
	w := runner.Warning{Code: "kv_wrong",
		Message: fmt.Sprintf("a cached prefix of %s was dropped at %s, because %s computed very different values for it; responses that used it may have been wrong",
			call.Model, now.Format(time.TimeOnly), call.Finder),
		Remedy: "send those requests again; if this recurs, run `tandem doctor --gpu " + call.Model + "` on each node"}
	a.env.Log.Warn(w.Message, "code", w.Code, "remedy", w.Remedy)
	a.lastFinding.Store(&finding{w, now})
}

// Warnings reports a prefix that was dropped recently.
func (a *Admin) Warnings() []runner.Warning {
	if f := a.lastFinding.Load(); f != nil && time.Since(f.at) < warningTime {
		return []runner.Warning{f.Warning}
	}
	return nil
}
