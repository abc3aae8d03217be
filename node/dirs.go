package node

import (
	"context"
	"fmt"

	"tandem/node/api"
	"tandem/node/internal/datadir"
	"tandem/node/internal/library"
)

// CheckDataDir refuses a data directory in which tandem would change another program's files. A
// command calls it before it writes there.
func CheckDataDir(dir string) error {
	if err := datadir.Check(dir); err != nil {
		return fmt.Errorf("--data-dir: %w", err)
	}
	return nil
}

// LastModelsDir is the --models-dir with which the node of a data directory last started, or "".
func LastModelsDir(dataDir string) string { return datadir.ModelsSetting(dataDir) }

// ListModels lists the models of this machine without a node. Unlike OpenLibrary, it writes nothing.
func ListModels(ctx context.Context, c Config) ([]api.Model, error) {
	l, err := library.Open(c)
	if err != nil {
		return nil, err
	}
	return l.List(ctx)
}

// ListTrash is like ListModels, for the deleted models that can be restored.
func ListTrash(ctx context.Context, c Config) (api.Trash, error) {
	l, err := library.Open(c)
	if err != nil {
		return api.Trash{}, err
	}
	return l.Trash(ctx), nil
}
