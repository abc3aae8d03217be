package usage

import (
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"tandem/internal/platform"
	"tandem/node/internal/datadir"
)

// originalDir, in the history, has the counts of the node that a clone was copied from.
const originalDir = "original"

// SetAsideCounts makes a data directory without a node id count from zero. It is a clone: the counts
// in it are those of the original, which still reports them. Call it before the id is made.
func SetAsideCounts(dataDir string, log *slog.Logger) {
	if _, err := os.Lstat(filepath.Join(dataDir, "node-id")); !errors.Is(err, fs.ErrNotExist) {
		return
	}
	history := filepath.Join(dataDir, datadir.HistoryDir)
	aside := filepath.Join(history, originalDir)
	files := []string{filepath.Join(dataDir, datadir.KeyUsageFile)}
	for _, name := range []string{totalsFile, logFile, olderLogFile, recentFile} {
		files = append(files, filepath.Join(history, name))
	}
	for _, file := range files {
		if _, err := os.Lstat(file); err != nil {
			continue
		}
		err := os.MkdirAll(aside, 0o700)
		if err == nil {
			err = platform.Rename(file, filepath.Join(aside, filepath.Base(file)))
		}
		if err != nil {
			log.Warn("cannot set aside the usage of the node that this one was cloned from; it may be counted twice", "file", file, "error", err)
			continue
		}
		log.Info("this node has a new id, so the usage of the former one is set aside", "file", filepath.Base(file), "moved_to", aside)
	}
}
