// Package stocktest lets a test binary load the engine that TANDEM_TEST_ENGINE names.
package stocktest

import (
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"

	"tandem/internal/need"
	"tandem/node/engine/install"
)

const (
	engineVariable = "TANDEM_TEST_ENGINE"
	// execVariable is the id of the process that was restarted. A child, such as a fuzz
	// worker, has another id and so restarts too.
	execVariable = "TANDEM_TEST_ENGINE_PID"
)

// Main is a TestMain. It restarts the test binary through the engine's loader, and does not return.
func Main(m *testing.M) {
	dir, pid := os.Getenv(engineVariable), fmt.Sprint(os.Getpid())
	if dir == "" || os.Getenv(execVariable) == pid {
		os.Exit(m.Run())
	}
	fmt.Fprintf(os.Stderr, "%s: %v\n", engineVariable, restart(dir, pid))
	os.Exit(1)
}

// restart returns only if it fails.
func restart(dir, pid string) error {
	location, err := install.Locate(dir)
	if err != nil {
		return err
	}
	argv, env := location.Command(os.Args[0], os.Args[1:]...)
	for _, setting := range append(env, execVariable+"="+pid) {
		name, value, _ := strings.Cut(setting, "=")
		if err := os.Setenv(name, value); err != nil {
			return err
		}
	}
	return syscall.Exec(argv[0], argv, os.Environ())
}

// Locate finds the engine, and skips the test if none is named.
func Locate(t testing.TB) install.Location {
	t.Helper()
	dir := need.Engine(t)
	location, err := install.Locate(dir)
	if err != nil {
		t.Fatal(err)
	}
	return location
}

// Dirs are the arguments of stock.Open for the engine of Locate.
func Dirs(t testing.TB) (libDir, backendDir string) {
	t.Helper()
	location := Locate(t)
	return location.Libraries, location.Backends
}
