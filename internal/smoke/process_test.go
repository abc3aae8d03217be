package smoke

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"syscall"
	"testing"
	"time"

	"tandem/cli"
	"tandem/internal/platform"
)

const (
	// timeout bounds each wait and request. It only ends a hang.
	timeout      = 2 * time.Minute
	buildTimeout = 30 * time.Minute
	pollInterval = 25 * time.Millisecond
)

// linked keeps the product in the test binary. So go test compiles llama.cpp before the test's own
// build needs it, and drops a cached result after a change. A blank import would do only the first.
var linked any

// binary returns the path of the program under test.
func binary(t *testing.T) string {
	t.Helper()
	if path := os.Getenv("NODE_BINARY"); path != "" {
		if _, err := os.Stat(path); err != nil { // Go's test cache records the file's size and time
			t.Fatalf("NODE_BINARY must be the absolute path of a built node: %v", err)
		}
		return path
	}
	linked = cli.Run
	ctx, cancel := context.WithTimeout(t.Context(), buildTimeout)
	defer cancel()
	path := filepath.Join(t.TempDir(), "node.exe") // Windows needs the suffix
	build := exec.CommandContext(ctx, "go", "build", "-buildvcs=false", "-ldflags=-s -w", "-o", path, "tandem")
	build.WaitDelay = timeout
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, out)
	}
	return path
}

// node is a home directory and the process that currently runs in it.
type node struct {
	name    string
	program string
	home    string
	logs    []string // one file for each start

	cmd    *exec.Cmd
	exited <-chan struct{}
	url    string
}

// newNode returns a stopped node. When t ends, it kills the process, and prints the logs if t failed.
func newNode(t *testing.T, program, name string) *node {
	n := &node{name: name, program: program, home: t.TempDir()}
	t.Cleanup(func() {
		if n.cmd != nil {
			n.kill(t)
		}
		if t.Failed() {
			for i, path := range n.logs {
				t.Logf("log of %s, start %d:\n%s", name, i+1, readFile(t, path))
			}
		}
	})
	return n
}

// environment has none of the user's settings, models or proxies.
func (n *node) environment() []string {
	var env []string
	for _, name := range []string{"HOME", "TMPDIR", "USERPROFILE", "LOCALAPPDATA", "APPDATA", "ProgramData", "TMP"} {
		env = append(env, name+"="+n.home)
	}
	for _, name := range []string{"PATH", "LD_LIBRARY_PATH"} { // the C++ runtime may be there
		if value, ok := os.LookupEnv(name); ok {
			env = append(env, name+"="+value)
		}
	}
	return env
}

var (
	bannerReady  = regexp.MustCompile(`(?m)^ +ready `)
	bannerURL    = regexp.MustCompile(`web UI +(http://\S+)`)
	bannerGossip = regexp.MustCompile(`--join (127\.0\.0\.1:\d+)`)
)

// start returns once the node is ready. The system chooses its ports, and on loopback it uses no mDNS.
func (n *node) start(t *testing.T, flags ...string) {
	t.Helper()
	log, err := os.CreateTemp(n.home, "log")
	must(t, err)
	defer log.Close()
	n.logs = append(n.logs, log.Name())

	cmd := exec.Command(n.program, slices.Concat([]string{
		"serve",
		"--name=" + n.name,
		"--data-dir=" + filepath.Join(n.home, "data"),
		"--listen=127.0.0.1:0",
		"--gossip=127.0.0.1:0",
		"--peer=127.0.0.1:0",
	}, flags)...)
	cmd.Env = n.environment()
	cmd.Stdout = log
	cmd.Stderr = log
	// On Linux and Windows, StartChild ends the node even if the test is killed or times out.
	unused, err := platform.SharedMemory()
	must(t, err)
	defer unused.Close()
	child, err := platform.StartChild(cmd, unused, 0)
	must(t, err)
	n.cmd = cmd
	n.exited = child.Exited

	n.await(t, "it is ready", func() bool { return bannerReady.MatchString(n.log(t)) })
	n.url = n.logged(t, bannerURL)
}

// joinFlag lets another node join this one, which must be the first of its cluster.
func (n *node) joinFlag(t *testing.T) string {
	t.Helper()
	return "--join=" + n.logged(t, bannerGossip)
}

// stop ends the process as a service manager does.
func (n *node) stop(t *testing.T) {
	t.Helper()
	if err := n.cmd.Process.Signal(syscall.SIGTERM); err != nil { // Windows has no such signal
		n.kill(t)
	}
	n.awaitExit(t)
}

func (n *node) kill(t *testing.T) {
	t.Helper()
	_ = n.cmd.Process.Kill() // it may have exited already
	n.awaitExit(t)
}

func (n *node) awaitExit(t *testing.T) {
	t.Helper()
	select {
	case <-n.exited:
	case <-time.After(timeout):
		t.Fatalf("%s did not exit within %s", n.name, timeout)
	}
}

// await polls a condition for as long as the process runs.
func (n *node) await(t *testing.T, what string, holds func() bool) {
	t.Helper()
	deadline := time.After(timeout)
	for !holds() {
		select {
		case <-time.After(pollInterval):
		case <-n.exited:
			t.Fatalf("%s: waiting until %s: %s", n.name, what, n.cmd.ProcessState)
		case <-deadline:
			t.Fatalf("%s: waiting until %s: timed out after %s", n.name, what, timeout)
		}
	}
}

// log returns the output of the current process.
func (n *node) log(t *testing.T) string {
	t.Helper()
	return readFile(t, n.logs[len(n.logs)-1])
}

// logged waits until a pattern appears in the log, and returns its first group.
func (n *node) logged(t *testing.T, pattern *regexp.Regexp) string {
	t.Helper()
	var match []string
	n.await(t, "it prints "+pattern.String(), func() bool {
		match = pattern.FindStringSubmatch(n.log(t))
		return match != nil
	})
	return match[1]
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	data, err := os.ReadFile(path)
	must(t, err)
	return string(data)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
