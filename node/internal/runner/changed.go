package runner

import (
	"context"
	"errors"
	"net/http"
	"sync"
	"time"

	"tandem/node/engine"
	"tandem/node/internal/contract"
	"tandem/node/models"
)

// fileChanged is the reason for unloading a model whose file was overwritten or replaced.
const fileChanged = "its file has changed"

// errFileChanged lets a request go to another node, or be sent again.
func (rn *Runner) errFileChanged(name string) error {
	return contract.Busy(http.StatusServiceUnavailable, time.Second, "the file of model %s has changed on node %s; try again", name, rn.env.Config.Name)
}

// watchFiles must precede the opening of a model's files.
func (rn *Runner) watchFiles(ctx context.Context, m models.Model) (*models.Watch, error) {
	files, err := rn.store.Watch(ctx, m)
	if errors.Is(err, models.ErrChanged) || errors.Is(err, models.ErrOverwritten) {
		return nil, rn.errFileChanged(m.Name)
	}
	return files, err
}

// weightsCheck is the engine.Config.CheckWeights of an engine that was loaded from files.
func (rn *Runner) weightsCheck(spec engine.Spec, files *models.Watch) func() error {
	discard := sync.OnceFunc(func() { rn.Pool.Discard(spec, fileChanged) })
	return func() error {
		if !files.Overwritten() {
			return nil
		}
		discard()
		return &engine.CrashError{Kind: engine.CrashFileChanged, Detail: "the file of model " + spec.Model + " was overwritten on node " + rn.env.Config.Name}
	}
}

// dropChanged precedes the lease of an engine. While a digest is unknown, the pool knows a model by its
// path, which two versions of a file share. So this refuses a request for an earlier version, whose
// response must not go on with the new one, and discards an engine that has an earlier version.
func (rn *Runner) dropChanged(m models.Model, spec engine.Spec) error {
	now, err := rn.store.Resolve(m.Name)
	if err == nil && now.Path == m.Path && now.Variant() == m.Variant() && !now.SameFiles(m) && (m.Digest == "" || now.Digest != m.Digest) {
		return rn.errFileChanged(m.Name)
	}
	loaded := rn.Serving(spec)
	if loaded != nil && (loaded.files.Overwritten() || m.Digest == "" && loaded.files.Outdated()) {
		rn.Pool.Discard(spec, fileChanged)
	}
	return nil
}
