// Package hostpower suspends this machine and wakes other machines.
package hostpower

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"time"

	"tandem/internal/clip"
	"tandem/internal/platform"
)

const (
	// A process that misses its ticks for suspendGap was suspended.
	clockTick, suspendGap = 100 * time.Millisecond, time.Second
	// suspendGrace is how long a suspend may follow its command: systemctl only queues a job.
	suspendGrace = 30 * time.Second
	// commandTimeout does not count the time asleep.
	commandTimeout = 2 * time.Minute
	outputMax      = 300 // bytes of a failed command's output that are reported
)

// Run runs a shell command in an environment. Its error includes the start of the output.
func Run(ctx context.Context, command string, environ []string) error {
	var output head
	cmd := platform.Shell(ctx, command)
	cmd.Env = environ
	cmd.Stdout, cmd.Stderr, cmd.WaitDelay = &output, &output, time.Second
	err := cmd.Run()
	if err == nil || errors.Is(err, exec.ErrWaitDelay) { // it left a process in the background
		return nil
	}
	if text := strings.Join(strings.Fields(string(output)), " "); text != "" {
		return fmt.Errorf("%w: %s", err, clip.Text(text, outputMax))
	}
	return err
}

// head keeps the first bytes that are written to it.
type head []byte

func (h *head) Write(p []byte) (int, error) {
	*h = append(*h, p[:min(len(p), 4*outputMax-len(*h))]...)
	return len(p), nil
}

// Sleep runs a command that suspends the machine, and returns the time asleep once the machine has
// resumed. The command may return before the suspend or after it.
func Sleep(ctx context.Context, command string, environ []string) (time.Duration, error) {
	// The monotonic clock stands still during a suspend.
	return sleep(ctx, func(ctx context.Context) error { return Run(ctx, command, environ) }, func() time.Time { return time.Now().Round(0) })
}

func sleep(ctx context.Context, run func(context.Context) error, wall func() time.Time) (asleep time.Duration, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	last, done := wall(), make(chan error, 1)
	go func() { done <- run(ctx) }()
	tick := time.NewTicker(clockTick)
	defer tick.Stop()
	for awake, running := time.Duration(0), true; ; awake += clockTick {
		select {
		case err = <-done:
			awake, running = 0, false
		case <-tick.C:
		}
		now := wall()
		if gap := now.Sub(last); gap.Abs() >= suspendGap { // the clock may have been set back during the sleep
			asleep += max(gap, suspendGap)
		}
		last = now
		switch {
		case running && awake >= commandTimeout:
			cancel()
			<-done
			return asleep, fmt.Errorf("it did not end within %v", commandTimeout)
		case running:
		case err != nil || asleep > 0:
			return asleep, err
		case ctx.Err() != nil:
			return 0, context.Cause(ctx)
		case awake >= suspendGrace:
			return 0, fmt.Errorf("the machine was still running %v after it", suspendGrace)
		}
	}
}
