package datadir

import (
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"tandem/internal/ownfiles"
	"tandem/internal/platform"
	"tandem/internal/program"
	"tandem/internal/storedir"
)

// privateEntries are what a node stores in its data directory, except for models:
// those may be hard links to the user's own files, whose modes must not change.
var privateEntries = []string{"kv", RaftDir, RaftAloneDir, "lock", "node-id", "peers", APIKeyFile, AccessFile, "revoked-keys.json", KeyUsageFile, HistoryDir, "followed.json", SecretFile, SecretChangesFile, SelfBenchFile, LayoutsFile, DiskBudgetFile,
	"catalog.json", "sleepers", "pipelines.json", "gpu-speed.json", StandbyDir, MarkFile, SettingsFile, program.Dir}

// Protect removes other users' access to a locked data directory, which may have
// been created by hand or restored from a backup. KV blocks contain prompts. A failure
// is only a warning, because some file systems have no modes.
func Protect(dir string, log *slog.Logger) {
	var errs []error
	for _, name := range privateEntries {
		errs = append(errs, makeEntryPrivate(dir, name))
	}
	if err := errors.Join(errs...); err != nil {
		log.Warn("other users may be able to read cached prompts and the cluster secret; fix the owner and modes, or choose another --data-dir", "dir", dir, "error", err)
	}
	if info, err := os.Stat(dir); err == nil && info.Mode()&fs.ModeSticky == 0 && !hasForeignEntries(dir) {
		// A volume's root often belongs to another user; its entries are private anyway.
		_ = platform.MakePrivate(dir, info)
	}
}

// hasForeignEntries reports whether a directory also serves another purpose, as a home
// directory does. Closing it could then break other programs.
func hasForeignEntries(dir string) bool {
	entries, err := os.ReadDir(dir)
	return err != nil || storedir.IsShared(filepath.Join(dir, ModelsDir)) || slices.ContainsFunc(entries, func(e fs.DirEntry) bool {
		name := e.Name()
		return name != ModelsDir && name != "engines" && name != ReleasesDir && name != "lost+found" && !strings.HasSuffix(name, ".yaml") && !strings.HasSuffix(name, "-ca.crt") && !slices.Contains(privateEntries, name)
	})
}

// makeEntryPrivate follows no symbolic links, and skips the owner's files. A missing entry is no error.
func makeEntryPrivate(dir, entry string) error {
	root := filepath.Join(dir, entry)
	err := filepath.Walk(root, func(path string, info fs.FileInfo, err error) error {
		if info == nil {
			return err
		}
		name := entry + filepath.ToSlash(path[len(root):])
		switch {
		case path != root && info.IsDir() && !ownfiles.DataDir.Has(name+"/"):
			return filepath.SkipDir
		case err != nil || info.Mode()&fs.ModeSymlink != 0:
			return err
		case path != root && !info.IsDir() && !ownfiles.DataDir.Has(name):
			return nil
		}
		return platform.MakePrivate(path, info)
	})
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
