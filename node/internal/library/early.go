package library

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"tandem/node/models"
)

// earlyProgressInterval separates two reports on the stages after the download.
const earlyProgressInterval = 100 * time.Millisecond

// CopyingLayers begins the status of a Distributor's progress.
const CopyingLayers = "copying layers to "

// Distributor sends the layers of a model that must be split to its stages, while it is being downloaded.
// verified is closed once this node has and lists the model. It returns at once for any other model, and
// otherwise within a bounded time after that. The calls of progress cover all nodes, and do not overlap.
type Distributor func(ctx context.Context, a *models.Arrival, verified <-chan struct{}, progress func(models.Progress))

// pullAndDistribute is models.Store.Pull, which succeeds only when the model's stages have their layers too.
// If they cannot get them, the first request tries again.
func (pl *Puller) pullAndDistribute(ctx context.Context, ref string, progress func(models.Progress)) (models.Model, error) {
	ctx, cancel := context.WithCancel(ctx)
	var distributing sync.WaitGroup
	defer distributing.Wait()
	defer cancel()
	var stages atomic.Pointer[models.Progress]
	var verified, done chan struct{}
	return pl.store.Pull(ctx, ref, func(p models.Progress) {
		if verified == nil && pl.Distribute != nil {
			if a := pl.store.Arriving(strings.TrimPrefix(p.Digest, "sha256:")); a != nil {
				verified = make(chan struct{})
				done = make(chan struct{})
				distributing.Go(func() {
					defer close(done)
					pl.Distribute(ctx, a, verified, func(p models.Progress) { stages.Store(&p) })
				})
			}
		}
		switch copying := stages.Load(); {
		case p.Status == "success" && verified != nil:
			pl.library.publishNow(ctx)
			close(verified)
			follow(done, &stages, progress)
		case copying != nil && strings.HasPrefix(p.Status, "pulling "):
			p.Status += ", and " + copying.Status
		}
		progress(p)
	})
}

// follow shows the changes of a progress until done is closed.
func follow(done <-chan struct{}, latest *atomic.Pointer[models.Progress], show func(models.Progress)) {
	var shown *models.Progress
	for ended := false; !ended; {
		select {
		case <-done:
			ended = true
		case <-time.After(earlyProgressInterval):
		}
		if p := latest.Load(); p != shown {
			show(*p)
			shown = p
		}
	}
}
