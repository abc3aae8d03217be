package pipeline

import (
	"context"
	"fmt"
	"time"

	"tandem/cluster/member"
	"tandem/node/internal/pipeline/wire"
	"tandem/node/internal/rpc"
	"tandem/node/models"
	"tandem/node/models/slice"
	"tandem/xfer"
)

// arrivingTimeout bounds one request for a chunk, of which the head may spend arrivalWait waiting.
const arrivingTimeout = arrivalWait + time.Minute

// serveEarly handles wire.ServiceEarly.
func (sh *stageHost) serveEarly(ctx context.Context, s *xfer.Stream) error {
	var e wire.Early
	if err := rpc.ReadJSON(s, wire.ReplyMax, &e); err != nil {
		return err
	}
	if err := e.Check(); err != nil {
		return err
	}
	defer sh.env.Activity.Hold()()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(sh.env.Stopping, func() { cancel(context.Cause(sh.env.Stopping)) })()
	var reported time.Time
	progress := func(at models.Progress) {
		if time.Since(reported) < progressInterval && at.Completed < at.Total {
			return
		}
		reported = time.Now()
		if err := rpc.WriteJSON(s, wire.Reply{Progress: &wire.Progress{Completed: at.Completed, Total: at.Total}}); err != nil {
			cancel(err)
		}
	}
	own := e.Plan.Stages[e.Stage]
	part := slice.Part{From: own.From, To: own.To, Rank: RankIn(e.Plan.Mode, e.Plan.Stages, e.Stage), Sparse: e.Plan.Sparse}
	if _, local := sh.runner.ByDigest(e.Model.Digest); !local && s.Peer() != sh.manager.self() {
		source := arrivingSource{sh.manager.mesh.Link, s.Peer(), e.Model.Digest}
		if err := sh.store.SliceEarly(ctx, e.Model, source, part, progress); err != nil {
			return err
		}
	}
	if err := rpc.WriteJSON(s, wire.Reply{}); err != nil {
		return err
	}
	// The download may go on for hours. The stream ends with it, or with the head.
	stop := context.AfterFunc(ctx, func() { s.Cancel(context.Cause(ctx).Error()) })
	defer stop()
	if err := rpc.ReadJSON(s, wire.ReplyMax, new(wire.Call)); err != nil {
		return err
	}
	target, _, err := sh.describe(ctx, wire.Model{Name: e.Model.Name, Digest: e.Model.Digest, Size: e.Model.Size, Sparse: part.Sparse})
	if err == nil {
		_, err = sh.library.Copier.Slice(ctx, target, part, progress)
	}
	if err != nil {
		return err
	}
	return rpc.WriteJSON(s, wire.Reply{})
}

// arrivingSource is the models.EarlySource of a head.
type arrivingSource struct {
	link  *xfer.Link
	head  member.ID
	model string
}

func (a arrivingSource) ask(ctx context.Context, want wire.Arriving) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, arrivingTimeout)
	defer cancel()
	s, err := a.link.OpenFastest(ctx, a.head, wire.ServiceArriving)
	if err != nil {
		return nil, err
	}
	defer s.Close()
	want.Model = a.model
	if err := rpc.WriteJSON(s, want); err != nil {
		return nil, err
	}
	return xfer.ReadMessage(s, want.Bytes)
}

func (a arrivingSource) Head(ctx context.Context, digest string) (head []byte, _ error) {
	for len(head) <= models.MaxHeadBytes {
		piece, err := a.ask(ctx, wire.Arriving{Shard: digest, Head: true, From: int64(len(head)), Bytes: models.ChunkBytes})
		if head = append(head, piece...); err != nil || len(piece) < models.ChunkBytes {
			return head, err
		}
	}
	return nil, fmt.Errorf("the header has more than %d bytes", models.MaxHeadBytes)
}

func (a arrivingSource) ReadAt(ctx context.Context, digest string, b []byte, from int64) error {
	for {
		data, err := a.ask(ctx, wire.Arriving{Shard: digest, From: from, Bytes: len(b)})
		switch {
		case err != nil:
			return err
		case len(data) == len(b):
			copy(b, data)
			return nil
		case len(data) > 0:
			return fmt.Errorf("the head sent %d bytes, want %d", len(data), len(b))
		}
	}
}
