package dispatch

import (
	"context"
	"time"

	"tandem/cluster/member"
	"tandem/node/internal/reports"
	"tandem/node/internal/rpc"
	"tandem/xfer"
)

// Reports describe GPUs as if no other program used them. So before a request has a node load a model,
// that node looks at its free GPU memory.

const (
	serviceCheckGPU = "gpu/check"
	// gpuCheckTimeout bounds the wait for a peer's look. After it, the GPU counts as free.
	gpuCheckTimeout = 5 * time.Second
)

// isGPUTaken reports whether a node would load a model beside a game.
func (dp *Dispatcher) isGPUTaken(node member.ID, m reports.Target) bool {
	if node == member.ID(dp.env.ID) {
		return dp.runner.CheckGPU(m.Model) != nil
	}
	ctx, cancel := context.WithTimeout(dp.env.Stopping, gpuCheckTimeout)
	defer cancel()
	var a rpc.Response
	err := rpc.Call(ctx, dp.mesh.Link, node, serviceCheckGPU, loadCall{Model: m.Name, Digest: m.Digest}, &a, rpc.ResponseMax)
	return err == nil && a.Moved != ""
}

func (dp *Dispatcher) serveCheckGPU(_ context.Context, s *xfer.Stream) error {
	var c loadCall
	if err := rpc.ReadJSON(s, rpc.RequestMax, &c); err != nil {
		return err
	}
	m, err := dp.runner.ResolveLocal(c.Model, c.Digest)
	if err != nil {
		return rpc.WriteJSON(s, rpc.Response{Refused: rpc.AsAPIError(c.Model, err)})
	}
	if err := dp.runner.CheckGPU(m.Model); err != nil {
		return rpc.WriteJSON(s, rpc.Response{Moved: err.Error()})
	}
	return rpc.WriteJSON(s, rpc.Response{Accepted: true})
}
