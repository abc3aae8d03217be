package library

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"tandem/node/api"
	"tandem/node/internal/contract"
	"tandem/node/internal/engines"
	"tandem/node/internal/rpc"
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
		err = fmt.Errorf("its download failed (%w)", failed.Err)
	}
	return rpc.WithStatus(http.StatusBadGateway, "engine_not_installed",
		fmt.Errorf("the engine for this model could not be installed: %w; choose another model, or run `tandem engine install`", err))
}

// installForDefault installs the stock engine if the copy of the cluster's default model was refused
// for lack of it. It returns nil if the copy can now be repeated.
func (pv *Provider) installForDefault(ctx context.Context, model string, refusal error) error {
	if _, unsupported := errors.AsType[*contract.UnsupportedError](refusal); !unsupported || !pv.CanInstallEngine() {
		return refusal
	}
	pv.env.Log.Info("installing the llama.cpp engine for the cluster's default model; --engine embedded prevents that", "model", model)
	return pv.InstallEngine(ctx, func(api.PullProgress) {})
}
