package program

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"tandem/atomicfile"
	"tandem/internal/platform"
)

// installed says that the node runs a program from the Store, because it could not replace its
// launcher. That is so for the system service, which may write only to its data directory.
type installed struct {
	SHA256   string `json:"sha256"`
	Launcher stamp  `json:"launcher"`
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

// Delegate turns this process into the program that an upgrade has installed in the data directory.
// It returns nil if there is none, or if the owner has replaced the launcher since. Root never runs
// a program that a service's account could have written.
func (p *Process) Delegate() error {
	var current installed
	if p.delegated || !p.store.Load(installedRecord, &current) || !digestForm.MatchString(current.SHA256) {
		return nil
	}
	file := p.store.Path(current.SHA256)
	info, err := os.Stat(file)
	if err != nil || !platform.IsOwn(info) || current.Launcher != stampOf(p.launcher) {
		return nil
	}
	if !p.store.Has(Build{SHA256: current.SHA256}) {
		return fmt.Errorf("%s is damaged", file)
	}
	return p.become(file)
}

// become returns only if it fails.
func (p *Process) become(file string) error {
	environ := append(slices.Clone(p.environ), launcherVariable+"="+p.launcher)
	if p.held != nil {
		if fd, err := platform.Inheritable(p.held); err == nil { // otherwise the port is opened anew
			environ = append(environ, fmt.Sprintf("%s=%d %s", socketVariable, fd, p.address))
		}
	}
	return platform.Exec(file, p.args, environ)
}

// Restart follows ErrRestart. It tries the program of the Attempt, installs it if it is healthy, and
// turns this process into it, or else into the old program again. It returns only if ctx ends or
// neither can be started.
func (p *Process) Restart(ctx context.Context) error {
	attempt := p.store.Attempt()
	err := p.try(ctx, attempt)
	if ctx.Err() != nil {
		return nil
	}
	var next string
	if err == nil {
		next, err = p.install(attempt.Build)
	}
	if err == nil {
		attempt.Error = ""
		_ = p.store.SaveAttempt(attempt) // the version shows the success too
		err = p.become(next)
	}
	attempt.Error = err.Error()
	_ = p.store.SaveAttempt(attempt) // it says Interrupted otherwise
	self, err := platform.Executable()
	if err != nil {
		return err
	}
	return p.become(self)
}

func (p *Process) try(ctx context.Context, attempt Attempt) error {
	ctx, cancel := context.WithTimeout(ctx, trialTime)
	defer cancel()
	if err := p.store.Delete(trialRecord); err != nil {
		return err
	}
	_, err := p.runChild(ctx, p.store.Path(attempt.Build.SHA256), p.args, trialVariable+"=1", launcherVariable+"="+p.launcher)
	var result trial
	switch reported := p.store.Load(trialRecord, &result); {
	case result.Error != "":
		return errors.New(result.Error)
	case err != nil:
		return err
	case !reported || result.Version != attempt.Version:
		return errors.New("it exited without starting a node")
	}
	return nil
}

// install makes a program the one that later starts run, and returns its file.
func (p *Process) install(b Build) (file string, err error) {
	var former installed
	p.store.Load(installedRecord, &former)
	defer p.store.Discard(Build{SHA256: former.SHA256})
	if p.replaceLauncher(p.store.Path(b.SHA256)) == nil {
		_ = p.store.Delete(installedRecord) // its stamp no longer matches
		return p.launcher, nil
	}
	return p.store.Path(b.SHA256), p.store.Save(installedRecord, installed{b.SHA256, stampOf(p.launcher)})
}

func (p *Process) replaceLauncher(with string) error {
	info, err := os.Stat(p.launcher)
	if err != nil {
		return err
	}
	if !platform.IsOwn(info) {
		return os.ErrPermission
	}
	source, err := os.Open(with)
	if err != nil {
		return err
	}
	defer source.Close()
	f, err := atomicfile.Create(p.launcher)
	if err != nil {
		return err
	}
	defer atomicfile.Discard(f)
	if _, err := io.Copy(f, source); err != nil {
		return err
	}
	if err := f.Chmod(info.Mode().Perm()); err != nil {
		return err
	}
	return atomicfile.Commit(f, p.launcher)
}
