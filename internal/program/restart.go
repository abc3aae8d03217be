package program

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"

	"tandem/internal/platform"
)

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

// Restart follows ErrRestart. It tries the program of the Attempt, and if that is healthy, installs it
// and turns this process into it. Otherwise it returns, and unless ctx has ended, the caller runs its
// node again. A new process would read the settings anew, and might not start with them.
func (p *Process) Restart(ctx context.Context) {
	attempt := p.store.Attempt()
	err := p.try(ctx, attempt)
	if ctx.Err() != nil {
		return
	}
	var next string
	if err == nil {
		next, err = p.install(attempt)
	}
	if err == nil {
		attempt.Error = ""
		_ = p.store.SaveAttempt(attempt) // the version shows the success too
		err = p.become(next)
	}
	attempt.Error = err.Error()
	_ = p.store.SaveAttempt(attempt) // it says Interrupted otherwise
	p.start = AfterTrial
	p.listener = nil
	if p.held != nil {
		p.listener, _ = net.FileListener(p.held) // otherwise the port is opened anew
		p.held.Close()
		p.held = nil
	}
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
