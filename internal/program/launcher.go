package program

import (
	"context"
	"debug/buildinfo"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"tandem/atomicfile"
	"tandem/internal/platform"
)

// handsOverFirst is the first version that delegates before it reads the settings.
const handsOverFirst = "0.6.0-dev"

// installed says that the node runs a program from the Store, because it could not replace its
// launcher. That is so for the system service, which may write only to its data directory.
type installed struct {
	SHA256   string `json:"sha256"`
	Launcher stamp  `json:"launcher"`
	// Release 0.5.0 writes neither of these.
	Version        string `json:"version,omitempty"`
	LauncherSHA256 string `json:"launcher_sha256,omitempty"`
}

// stamp tells whether the owner has replaced a file.
type stamp struct {
	Path     string `json:"path"`
	Size     int64  `json:"size"`
	Modified int64  `json:"modified"` // Unix time
}

func stampOf(file string) stamp {
	info, err := os.Stat(file)
	if err != nil {
		return stamp{}
	}
	return stamp{file, info.Size(), info.ModTime().Truncate(time.Second).Unix()}
}

func (s Store) installed() (current installed, ok bool) {
	ok = s.Load(installedRecord, &current) && digestForm.MatchString(current.SHA256)
	return current, ok
}

// installedFile is the program that an upgrade has installed in the data directory. It is "" if there
// is none, or if the owner has replaced the launcher since. A new timestamp alone counts as that only
// if it brings a newer version, as it does after going back.
func (p *Process) installedFile() string {
	current, ok := p.store.installed()
	if !ok || current.Launcher.Path != p.launcher {
		return ""
	}
	if current.Launcher != stampOf(p.launcher) && (IsOlder(current.Version, p.version) || !hasDigest(p.launcher, current.LauncherSHA256)) {
		return ""
	}
	return p.store.Path(current.SHA256)
}

// Delegate turns this process into the program that an upgrade has installed in the data directory.
// It returns nil if there is none. Root never runs a program that a service's account could have written.
func (p *Process) Delegate() error {
	if p.delegated {
		return nil
	}
	file := p.installedFile()
	if info, err := os.Stat(file); err != nil || !platform.IsOwn(info) {
		return nil
	}
	if current, _ := p.store.installed(); !hasDigest(file, current.SHA256) {
		return fmt.Errorf("%s is damaged", file)
	}
	return p.become(file)
}

// InspectLauncher prepares Problem. Call it before the node runs.
func (p *Process) InspectLauncher(ctx context.Context) {
	if p.delegated && p.start != ForTrial && p.installedFile() != "" {
		p.launcherVersion, _ = versionOf(ctx, p.launcher) // an unknown version is not an old one
	}
}

// Problem implements Launched. The node's account can change anything in the data directory, so no
// command may have root read or write there.
func (p *Process) Problem() (problem, command string) {
	current, ok := p.store.installed()
	switch {
	case !ok:
	case !p.delegated && IsOlder(p.version, current.Version):
		return fmt.Sprintf("runs %s from %s, although an upgrade had installed %s. Run `tandem upgrade` with the newer program, or to keep this one:", p.version, p.launcher, current.Version),
			fmt.Sprintf("sudo -u '#%d' rm %s", os.Geteuid(), shellWord(filepath.Join(p.store.DataDir, Dir, string(installedRecord))))
	case IsOlder(p.launcherVersion, handsOverFirst) && current.Launcher.Size == stampOf(p.launcher).Size:
		return fmt.Sprintf("starts through %s, which refuses to start with a newer setting. On its machine, run `sudo make install` if you build from source, or else unpack the release archive and run:", p.launcherVersion),
			fmt.Sprintf("sudo install tandem-%s-*/tandem %s", p.version, shellWord(p.launcher))
	}
	return "", ""
}

// shellWord writes a path so that it works in any directory.
func shellWord(file string) string {
	if absolute, err := filepath.Abs(file); err == nil {
		file = absolute
	}
	return "'" + strings.ReplaceAll(file, "'", `'\''`) + "'"
}

// UpdateLauncher lets root replace the launcher that a node could not. own is the caller's program,
// which must be the one that the node has installed. It returns the launcher if it has replaced it.
func (s Store) UpdateLauncher(own string) (string, error) {
	current, ok := s.installed()
	launcher := current.Launcher.Path
	if !ok || current.Launcher != stampOf(launcher) || !hasDigest(own, current.SHA256) {
		return "", nil
	}
	// The node's account wrote that path, and must not choose what root overwrites.
	if !isOwnCommand(launcher) || !isSameProgram(launcher, own) || belongsToPackage(launcher) {
		return "", nil
	}
	if err := replace(launcher, own); err != nil {
		return "", err
	}
	return launcher, nil
}

// isOwnCommand reports whether a file is named tandem, and has neither a link nor another user's
// directory in its path.
func isOwnCommand(file string) bool {
	info, err := os.Lstat(file)
	if err != nil || info.Mode()&0o100 == 0 || info.Name() != "tandem" || !filepath.IsAbs(file) || file != filepath.Clean(file) {
		return false
	}
	for ; file != filepath.Dir(file); file = filepath.Dir(file) {
		if info, err := os.Lstat(file); err != nil || !platform.IsOwn(info) || info.Mode()&os.ModeSymlink != 0 {
			return false
		}
	}
	return true
}

// isSameProgram reports whether two files are builds of one Go program. It runs neither.
func isSameProgram(a, b string) bool {
	first, err := buildinfo.ReadFile(a)
	if err != nil {
		return false
	}
	second, err := buildinfo.ReadFile(b)
	return err == nil && first.Path == second.Path
}

// install makes a program the one that later starts run, and returns its file.
func (p *Process) install(a Attempt) (file string, err error) {
	former, _ := p.store.installed()
	defer p.store.Discard(Build{SHA256: former.SHA256})
	file = p.store.Path(a.Build.SHA256)
	if replace(p.launcher, file) == nil {
		_ = p.store.Delete(installedRecord) // its stamp no longer matches
		return p.launcher, nil
	}
	launcher, _ := buildOf(p.launcher) // without a digest, the stamp decides
	return file, p.store.Save(installedRecord, installed{a.Build.SHA256, stampOf(p.launcher), a.Version, launcher.SHA256})
}

func replace(launcher, with string) error {
	info, err := os.Stat(launcher)
	if err != nil {
		return err
	}
	if !platform.IsOwn(info) {
		return os.ErrPermission
	}
	f, err := atomicfile.Create(launcher)
	if err != nil {
		return err
	}
	defer atomicfile.Discard(f)
	if err := contentOf(with)(f); err != nil {
		return err
	}
	if err := f.Chmod(info.Mode().Perm()); err != nil {
		return err
	}
	return atomicfile.Commit(f, launcher)
}
