package smoke

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"tandem/cli"
	"tandem/internal/demo"
)

const buildTimeout = 30 * time.Minute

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
	build.WaitDelay = time.Minute
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, out)
	}
	return path
}

// node adds the test's checks to a node of the demo.
type node struct{ *demo.Node }

// newNode returns a stopped node. When t ends, it kills the process, and prints the log if t failed.
func newNode(t *testing.T, program, name string) *node {
	n := &demo.Node{Name: name, Home: t.TempDir(), Command: []string{program, "serve"}, Secret: secret, Key: ownerKey,
		Flags: []string{"--api-key=owner=" + ownerKey, "--api-key=cold=" + coldKey, "--planner=off"}}
	t.Cleanup(func() {
		if err := n.Kill(); err != nil {
			t.Error(err)
		}
		if t.Failed() {
			t.Logf("log of %s:\n%s", name, n.Log())
		}
	})
	return &node{n}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
