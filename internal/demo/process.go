package demo

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"time"

	"tandem/internal/platform"
)

const (
	// Model is the built-in one. It is always there, and reads thousands of tokens in a second.
	Model = "tandem-tiny"
	// BlockTokens is the size of the nodes' KV blocks.
	BlockTokens = 64

	// timeout bounds each wait and request. It only ends a hang.
	timeout      = 2 * time.Minute
	pollInterval = 50 * time.Millisecond
)

// commonFlags keep a node small and on loopback, where it uses no mDNS. They allow no background
// work, which would make a helper busy.
var commonFlags = []string{
	"--listen=127.0.0.1:0",
	"--gossip=127.0.0.1:0",
	"--peer=127.0.0.1:0",
	"--model=" + Model,
	"--engine=embedded",
	"--gpu-layers=0",
	"--threads=1",
	"--ctx=4096",
	"--parallel=2",
	"--batch=" + strconv.Itoa(batchTokens),
	"--block=" + strconv.Itoa(BlockTokens),
	"--kv-ram=128MiB",
	"--kv-disk=128MiB",
	"--kv-check=-1",
	"--replica-disk=0",
	"--self-bench=off",
	"--background-prefill=off",
	"--speculate=off",
}

// Node is a scratch directory and the process that currently runs in it.
type Node struct {
	Name    string
	Home    string   // holds everything that the node writes
	Command []string // the program and its subcommand
	Flags   []string // of every start
	Secret  string
	Key     string // sent with requests; "": none

	id, url  string
	cmd      *exec.Cmd
	exited   <-chan struct{}
	logStart int // where the current process began to write
}

// environment has none of the user's settings, models or proxies.
func (n *Node) environment() []string {
	env := []string{"NODE_SECRET=" + n.Secret}
	for _, name := range []string{"HOME", "TMPDIR", "USERPROFILE", "LOCALAPPDATA", "APPDATA", "ProgramData", "TMP"} {
		env = append(env, name+"="+n.Home)
	}
	for _, name := range []string{"PATH", "LD_LIBRARY_PATH"} { // the C++ runtime may be there
		if value, ok := os.LookupEnv(name); ok {
			env = append(env, name+"="+value)
		}
	}
	return env
}

var (
	loggedURL    = regexp.MustCompile(`web UI +(http://\S+)\s`)
	loggedGossip = regexp.MustCompile(`advertised=(127\.0\.0\.1:\d+)\s`)
)

// Start returns once the node is ready. It joins seed, unless that is nil. Kill must follow, also
// after an error.
func (n *Node) Start(ctx context.Context, seed *Node, flags ...string) error {
	args := slices.Concat(n.Command[1:], commonFlags, n.Flags, flags)
	args = append(args, "--name="+n.Name, "--data-dir="+filepath.Join(n.Home, "data"))
	if seed != nil {
		address, err := seed.Logged(ctx, loggedGossip)
		if err != nil {
			return err
		}
		args = append(args, "--join="+address)
	}
	err := n.spawn(args)
	if err != nil {
		return fmt.Errorf("starting %s: %w", n.Name, err)
	}
	if n.url, err = n.Logged(ctx, loggedURL); err != nil {
		return err
	}
	return n.awaitStatus(ctx, "it is ready and its prefix cache is open", func(s status) bool {
		n.id = s.Node.ID
		return s.Node.Ready && s.model(Model).PrefixCache
	})
}

func (n *Node) spawn(args []string) error {
	if err := platform.MkdirPrivate(n.Home); err != nil {
		return err
	}
	log, err := os.OpenFile(n.logPath(), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	n.logStart = len(n.Log())

	cmd := exec.Command(n.Command[0], args...)
	cmd.Dir = n.Home
	cmd.Env = n.environment()
	cmd.Stdout = log
	cmd.Stderr = log
	// On Linux and Windows, StartChild ends the node even if this process is killed.
	unused, err := platform.SharedMemory()
	if err != nil {
		return err
	}
	defer unused.Close()
	child, err := platform.StartChild(cmd, unused, 0)
	if err != nil {
		return err
	}
	n.cmd = cmd
	n.exited = child.Exited
	return nil
}

// stop ends the process as a service manager does.
func (n *Node) stop(ctx context.Context) error {
	if err := platform.Terminate(n.cmd.Process); err != nil {
		return fmt.Errorf("stopping %s: %w", n.Name, err)
	}
	return n.awaitExit(ctx)
}

// Kill ends the process at once, if there is one.
func (n *Node) Kill() error {
	if n.cmd == nil {
		return nil
	}
	_ = n.cmd.Process.Kill() // it may have exited already
	return n.awaitExit(context.Background())
}

func (n *Node) awaitExit(ctx context.Context) error {
	select {
	case <-n.exited:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(timeout):
		return fmt.Errorf("%s did not exit within %s", n.Name, timeout)
	}
}

// Await polls a condition for as long as the process runs.
func (n *Node) Await(ctx context.Context, what string, holds func() (bool, error)) error {
	deadline := time.After(timeout)
	for {
		if ok, err := holds(); ok || err != nil {
			return err
		}
		select {
		case <-time.After(pollInterval):
		case <-ctx.Done():
			return ctx.Err()
		case <-n.exited:
			return fmt.Errorf("%s: waiting until %s: %s", n.Name, what, n.cmd.ProcessState)
		case <-deadline:
			return fmt.Errorf("%s: waiting until %s: timed out after %s", n.Name, what, timeout)
		}
	}
}

func (n *Node) logPath() string { return filepath.Join(n.Home, "log") }

// Log returns the output of all starts.
func (n *Node) Log() string {
	data, _ := os.ReadFile(n.logPath()) // there is none before the first start
	return string(data)
}

// Logged waits until the current process prints a pattern, and returns its first group.
func (n *Node) Logged(ctx context.Context, pattern *regexp.Regexp) (string, error) {
	var match []string
	err := n.Await(ctx, "it prints "+pattern.String(), func() (bool, error) {
		log := n.Log()
		match = pattern.FindStringSubmatch(log[min(n.logStart, len(log)):])
		return match != nil, nil
	})
	if err != nil {
		return "", err
	}
	return match[1], nil
}
