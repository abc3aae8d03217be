package library

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"tandem/node/api"
	"tandem/node/internal/engines"
	"tandem/node/internal/reports"
	"tandem/node/internal/rpc"
	"tandem/node/models/gguf"
)

const installTimeout = 2 * time.Hour // CUDA's libraries on a slow line

// lacksEngine reports whether this node has no stock engine, and would use one that it installs.
func (pv *Provider) lacksEngine() bool {
	c := pv.env.Config
	return c.InstallEngine != nil && c.Engine != engines.Embedded && engines.StockDir(c) == ""
}

// CanInstallEngine reports whether InstallEngine has something to do, and has not failed since the node started.
func (pv *Provider) CanInstallEngine() bool { return pv.lacksEngine() && !pv.installFailed.Load() }

// InstallEngine installs the stock engine, if this node lacks it.
func (pv *Provider) InstallEngine(ctx context.Context, progress func(api.PullProgress)) error {
	err := pv.install(ctx, progress)
	if err == nil || ctx.Err() != nil {
		return err
	}
	return rpc.WithStatus(http.StatusBadGateway, "engine_not_installed",
		fmt.Errorf("the engine for this model could not be installed: %w; choose another model, or run `tandem engine install`", err))
}

func (pv *Provider) install(ctx context.Context, progress func(api.PullProgress)) error {
	if err := pv.installing.LockContext(ctx); err != nil {
		return err
	}
	defer pv.installing.Unlock()
	if !pv.lacksEngine() {
		return nil
	}
	defer pv.env.Activity.Hold()()
	limited, cancel := context.WithTimeout(ctx, installTimeout)
	defer cancel()
	err := pv.env.Config.InstallEngine(limited, func(status string, done, total int64) {
		progress(api.PullProgress{Status: status, Completed: done, Total: total})
	})
	pv.env.Engines().Rescan() // the model may arrive before the next regular look
	if err == nil || ctx.Err() != nil {
		return context.Cause(ctx)
	}
	pv.installFailed.Store(true)
	if failed, ok := errors.AsType[*url.Error](err); ok { // the installer's advice is for its command
		return fmt.Errorf("its download failed (%w)", failed.Err)
	}
	return err
}

// defaultNeedsEngine reports whether this node should install the stock engine before it copies the
// cluster's default model. If the header cannot be read, the copy reports why.
func (pv *Provider) defaultNeedsEngine(ctx context.Context, t reports.Target) bool {
	if !pv.CanInstallEngine() || pv.env.Config.ReplicaDisk == 0 {
		return false
	}
	path, err := pv.library.Copier.peekHeader(ctx, t)
	if err != nil {
		return false
	}
	header, err := gguf.Open(path)
	return err == nil && header.NeedsEngine != ""
}

func (pv *Provider) installForDefault(ctx context.Context, model string) error {
	pv.env.Log.Info("installing the llama.cpp engine for the cluster's default model; --engine embedded prevents that", "model", model)
	return pv.InstallEngine(ctx, func(api.PullProgress) {})
}
