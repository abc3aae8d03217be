package library

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"path/filepath"
	"time"

	"tandem/node/internal/catalog"
	"tandem/node/internal/config"
	"tandem/node/internal/datadir"
	"tandem/node/internal/engines"
	"tandem/node/models"
	"tandem/node/models/builtin"
	"tandem/node/models/gguf"
)

// ModelsDir is the directory of the model store.
func ModelsDir(c config.Config) string {
	return cmp.Or(c.ModelsDir, filepath.Join(c.DataDir, datadir.ModelsDir))
}

// StoreConfig describes the model store of a configuration. Several processes may open it: its files
// change by rename only.
func StoreConfig(c config.Config, log *slog.Logger) models.Config {
	dir := ModelsDir(c)
	mc := models.Config{Dir: dir, MustExist: c.ModelsDir != "", Expected: datadir.HadStore(c.DataDir, dir),
		Builtin: builtin.GGUF, BuiltinName: builtin.Name, Logger: log, Free: c.FreeDisk, Now: c.WallClock}
	if c.Downloads != nil {
		mc.Client = &http.Client{Transport: c.Downloads}
	}
	mc.Accept = func(header *gguf.File) error { return engines.Accept(c, header) }
	addPlaces(&mc, c)
	return mc
}

// OpenStore opens the store for the node that holds the lock of the data directory. For newest, see
// models.Config.
func OpenStore(c config.Config, log *slog.Logger, newest func(name string) time.Time) (*models.Store, error) {
	warn := func(err error) {
		if err != nil {
			log.Warn("cannot record where the models are", "error", err)
		}
	}
	if last := datadir.ModelsSetting(c.DataDir); last != "" && c.ModelsDir == "" {
		log.Warn("the last start had --models-dir, and this one has none: the models in that directory are not served", "dir", last)
	}
	warn(datadir.NoteModelsSetting(c.DataDir, c.ModelsDir))
	mc := StoreConfig(c, log)
	mc.Newest = newest
	mc.Standby = filepath.Join(c.DataDir, datadir.StandbyDir)
	mc.Prepared = func() { warn(datadir.NoteStore(c.DataDir, mc.Dir)) }
	return models.Open(mc)
}

// ReadStore opens the store for a command that only looks. It writes nothing.
func ReadStore(c config.Config) (*models.Store, error) {
	mc := StoreConfig(c, config.NewLogger(c))
	mc.ReadOnly = true
	return models.Open(mc)
}

// editStore opens the store for a command that changes it.
func editStore(c config.Config) (*models.Store, error) {
	if err := datadir.Check(c.DataDir); err != nil {
		return nil, fmt.Errorf("--data-dir: %w", err)
	}
	mc := StoreConfig(c, config.NewLogger(c))
	mc.Newest = func(name string) time.Time { return catalog.StoredNewest(c.DataDir, name) }
	return models.Open(mc)
}

// diskInterval is how often a node looks for the disk that its default model may be on.
const diskInterval = time.Second

// awaitDisk chooses the default model again once the store's disk is mounted, if it had to be chosen
// without.
func (pv *Provider) awaitDisk(ctx context.Context) {
	if !pv.choseWithoutDisk {
		return
	}
	tick := time.NewTicker(diskInterval)
	defer tick.Stop()
	for diskAbsent(pv.store) {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
	pv.serveDefault(ctx)
}

func diskAbsent(store *models.Store) bool {
	problem := store.Problem()
	return problem != nil && problem.Absent
}
