package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"tandem/internal/ownfiles"
	"tandem/internal/platform"
	"tandem/node/models"
	"tandem/node/models/builtin"
)

// savedModelsSuffix follows the name of a data directory in that of the directory, beside it, to
// which --purge moves the models that may exist nowhere else.
const savedModelsSuffix = "-models"

// purged is the result of `service uninstall --purge`.
type purged struct {
	Removed       string              `json:"removed"`
	Deleted       []string            `json:"deleted"`
	DeletedModels []string            `json:"deleted_models,omitempty"`
	SavedModels   []models.SavedModel `json:"saved_models,omitempty"`
	Kept          []string            `json:"kept,omitempty"`
}

// purgeService also deletes what an earlier uninstall has kept.
func (a *app) purgeService(ctx context.Context, m serviceManager, asJSON bool) error {
	s, ok := m.(systemd)
	if !ok {
		return usageError{errors.New("--purge: only for systemd; uninstall without it, and delete the settings and the data directory")}
	}
	if exists(s.unit) {
		if err := s.remove(ctx); err != nil {
			return err
		}
	}
	done, err := s.purge(ctx, platform.DataDir())
	switch {
	case err != nil:
		done.print(a.env.Err)
		return err
	case len(done.Deleted) == 0:
		done.print(a.env.Err)
		return s.notInstalled()
	case asJSON:
		return printJSON(a.env.Out, done)
	}
	done.print(a.env.Out)
	return nil
}

func (p *purged) print(w io.Writer) {
	if len(p.Deleted) > 0 {
		fmt.Fprintf(w, "removed the service, and deleted %s\n", strings.Join(p.Deleted, ", "))
	}
	if len(p.DeletedModels) > 0 {
		fmt.Fprintf(w, "deleted the models %s\n", strings.Join(p.DeletedModels, ", "))
	}
	for _, m := range p.SavedModels {
		fmt.Fprintf(w, "saved %s as %s\n", m.Name, m.Path)
	}
	if len(p.SavedModels) > 0 {
		fmt.Fprintln(w, "a saved model cannot be downloaded again, and may be your only copy; import it with `tandem pull FILE`, or delete it")
	}
	if len(p.Kept) > 0 {
		fmt.Fprintf(w, "kept other files, links, disks, and directories that the settings name: %s\n", firstOf(p.Kept))
	}
}

// purge deletes the settings and data of a service that does not run. Directories that the settings
// name may hold other files, and stay.
func (s systemd) purge(ctx context.Context, defaultDataDir string) (*purged, error) {
	p := &purged{Removed: s.unit}
	hasSettings := exists(s.config)
	stored, err := s.storedSettings()
	if err != nil && hasSettings && !s.system {
		return p, fmt.Errorf("cannot tell which data directory is the service's: %w; correct the settings, and run the command again", err)
	}
	given := stored.Given()
	var dataDirs, cacheDirs []string
	if s.system {
		dataDirs = []string{dynamicDataDir, serviceDataDir}
		cacheDirs = []string{serviceCacheDir}
	} else if hasSettings && len(given["data-dir"]) == 0 {
		dataDirs = []string{defaultDataDir}
	}
	if i := slices.IndexFunc(dataDirs, isInUse); i >= 0 {
		return p, fmt.Errorf("a node is running with %s; stop it first", dataDirs[i])
	}
	p.Kept = slices.DeleteFunc(slices.Concat(given["data-dir"], given["models-dir"]), func(dir string) bool { return !exists(dir) })
	for _, dir := range dataDirs {
		if err := p.deleteDataDir(dir); err != nil {
			return p, err // the settings stay, so that the command can be repeated
		}
	}
	for _, dir := range cacheDirs {
		if err := p.delete(dir, cacheLayout, nil); err != nil {
			return p, err
		}
	}
	if hasSettings {
		if err := os.Remove(s.config); err != nil {
			return p, err
		}
		p.Deleted = slices.Insert(p.Deleted, 0, s.config)
	}
	_ = ownfiles.NewLayout().Remove(filepath.Dir(s.config)) // only if it is empty, and no link
	if s.system && hasStaticUser(ctx) && !exists(packagedService.unit) {
		_, err = runManager(ctx, "userdel", serviceUser)
		return p, err
	}
	return p, nil
}

// cacheLayout is that of the directory that systemd makes for the service alone. GPU drivers fill it.
var cacheLayout = ownfiles.NewLayout(`.+`)

// modelStores are the entries of a data directory that package models manages.
var modelStores = []string{"models", "standby"}

func (p *purged) deleteDataDir(dir string) error {
	if target, _ := os.Readlink(dir); target == "private/tandem" && dir == serviceDataDir { // systemd's link to dynamicDataDir
		p.Deleted = append(p.Deleted, dir)
		return os.Remove(dir)
	}
	return p.delete(dir, ownfiles.DataDir, func(entry string) error {
		if !slices.Contains(modelStores, filepath.Base(entry)) || filepath.Dir(entry) != dir {
			return nil
		}
		return p.deleteStore(dir, entry)
	})
}

// delete removes the files of a layout from dir, and records what went and what is left. It first
// passes each other entry to examine, which may be nil.
func (p *purged) delete(dir string, layout ownfiles.Layout, examine func(entry string) error) error {
	before, err := layout.List(dir)
	if err != nil {
		return err
	}
	for _, entry := range before.Foreign {
		if examine != nil {
			if err := examine(entry); err != nil {
				return err
			}
		}
	}
	err = before.Remove()
	for _, path := range slices.Concat(before.Dirs, before.Files, before.Foreign) {
		if !exists(path) && (path == dir || exists(filepath.Dir(path))) {
			p.Deleted = append(p.Deleted, path)
		}
	}
	p.Kept = append(p.Kept, slices.DeleteFunc(before.Foreign, func(path string) bool { return !exists(path) })...)
	return err
}

// deleteStore leaves a store that is a link or a mount point.
func (p *purged) deleteStore(dataDir, store string) error {
	parent, err := os.Lstat(dataDir)
	if err != nil {
		return err
	}
	info, err := os.Lstat(store)
	if err != nil || !info.IsDir() || !platform.SameDevice(info, parent) {
		return err
	}
	saveIn := dataDir + savedModelsSuffix
	if dataDir == dynamicDataDir {
		saveIn = serviceDataDir + savedModelsSuffix
	}
	done, err := models.Purge(models.Config{Dir: store, Builtin: builtin.GGUF, BuiltinName: builtin.Name}, saveIn)
	p.DeletedModels = append(p.DeletedModels, done.Deleted...)
	p.SavedModels = append(p.SavedModels, done.Saved...)
	if err != nil || !done.Emptied {
		return err
	}
	return ownfiles.EmptyStore.Remove(store)
}
