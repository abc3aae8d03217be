// Package power knows how to suspend the machine, and whether somebody uses it.
package power

import (
	"context"
	"os/exec"
	"runtime"
	"strings"
	"time"
)

const (
	queryTimeout  = 5 * time.Second
	polkitTimeout = 30 * time.Second // polkitd starts on demand
	// InputIdle is how long after the last key press or mouse movement the machine counts as
	// unused, where the system leaves that judgement to programs.
	InputIdle = 10 * time.Minute
)

// SuspendsWhileBusy is set where a machine suspends after a time without input by default,
// whatever its programs do.
const SuspendsWhileBusy = runtime.GOOS != "linux"

// KeepAwake prevents that until ctx ends, as far as the system allows. The display may turn off.
func KeepAwake(ctx context.Context) { keepAwake(ctx) }

// InUse says how somebody uses this machine; "" if nobody does, or the system does not tell.
func InUse(ctx context.Context) string { return inUse(ctx) }

// HasBattery reports whether this machine can run on a battery of its own, as a laptop does.
func HasBattery() bool { return hasBattery() }

// UsesLogind is set where SuspendCommand goes through systemd-logind.
const UsesLogind = runtime.GOOS == "linux"

// CanSuspend asks systemd-logind whether this process may suspend the machine, without doing so:
// yes, no, challenge (with a password) or na. It is "" if logind does not respond.
func CanSuspend(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, polkitTimeout)
	defer cancel()
	out, _ := exec.CommandContext(ctx, "busctl", "call", "org.freedesktop.login1", "/org/freedesktop/login1", "org.freedesktop.login1.Manager", "CanSuspend").Output()
	return strings.Trim(strings.TrimPrefix(string(out), "s "), "\"\n")
}

// output returns the output of a program that reports on this machine; "" if it fails.
func output(ctx context.Context, program string, args ...string) string {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	out, _ := exec.CommandContext(ctx, program, args...).Output()
	return string(out)
}
