package cli

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"time"

	"tandem/node"
)

const (
	// serviceTime bounds a step of a service manager. A stop waits for running requests.
	serviceTime = 3 * time.Minute
	servicePoll = 200 * time.Millisecond
)

// runManager runs a service manager's command. Its words and output are part of the error.
func runManager(ctx context.Context, program string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, serviceTime)
	defer cancel()
	out, err := exec.CommandContext(ctx, program, args...).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s %s: %w: %s", program, strings.Join(args, " "), err, strings.TrimSpace(string(out)))
	}
	return string(out), nil
}

// awaitService polls until the service has done something, such as "stop".
func awaitService(ctx context.Context, what string, done func() (bool, error)) error {
	ctx, cancel := context.WithTimeoutCause(ctx, serviceTime, fmt.Errorf("the service did not %s within %v", what, serviceTime))
	defer cancel()
	tick := time.NewTicker(servicePoll)
	defer tick.Stop()
	for {
		if ok, err := done(); ok || err != nil {
			return err
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// startListening starts a stopped service and waits until its node has opened its port, for a
// manager that knows only whether the process runs.
func startListening(ctx context.Context, m serviceManager, start func() error) error {
	s := m.files()
	stored, err := s.storedSettings()
	if err != nil {
		return err
	}
	c, _, _ := node.LoadConfig(stored) // the service logs what is wrong with them
	address, err := url.Parse(newClient(c).base)
	if err != nil {
		return err
	}
	listening := func() bool {
		conn, err := (&net.Dialer{Timeout: time.Second}).DialContext(ctx, "tcp", address.Host)
		if err == nil {
			conn.Close()
		}
		return err == nil
	}
	if listening() {
		return fmt.Errorf("another program listens at %s; stop it, and run `tandem service install` again", address.Host)
	}
	if err := start(); err != nil || address.Port() == "0" {
		return err
	}
	return awaitService(ctx, "open its port", func() (bool, error) {
		if listening() {
			return true, nil
		}
		st, err := m.state(ctx)
		if err == nil && st.Active == "inactive" {
			err = fmt.Errorf("the node has exited; see %s", s.log)
		}
		return false, err
	})
}

// stateOfFiles is the state of a service that is defined by a file, before its manager is asked.
func (s *service) stateOfFiles() serviceState {
	_, err := os.Stat(s.unit)
	return serviceState{Unit: s.unit, Config: s.config, Log: s.log, Installed: !errors.Is(err, os.ErrNotExist)}
}

// removeUnit removes the definition even if stop fails: a manager that does not run has nothing to stop.
func (s *service) removeUnit(stop func() error) error {
	if !s.stateOfFiles().Installed {
		return s.notInstalled()
	}
	stopErr := stop()
	if err := os.Remove(s.unit); err != nil {
		return errors.Join(err, stopErr)
	}
	if stopErr != nil {
		return fmt.Errorf("the unit is removed, but the service could not be stopped: %w", stopErr)
	}
	return nil
}

func (s *service) notInstalled() error {
	return fmt.Errorf("no service is installed: there is no %s", s.unit)
}
