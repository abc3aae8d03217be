package cli

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"

	"tandem/node"
	"tandem/node/models/gguf/gguftest"
)

// writingCommands may change files on this machine. Every other command must not, without a node.
var writingCommands = []string{"demo", "demo node", "", "serve", "run", "bench", "pull", "rm", "models restore", "models trash empty", "join", "launch", "engine install", "engine remove",
	"service install", "service uninstall", "service run", "config set", "config unset", "upgrade allow", "upgrade prepare", "bugreport"}

// lookArguments replace the usual ones, which are none and a model's name.
var lookArguments = map[string][]string{
	"calc":            {"", "mine", "tandem-tiny"},
	"cluster set":     {"default-model mine"},
	"doctor":          {"", "--gpu", "--gpu mine"},
	"models template": {"mine chat_template.jinja fixed"},
	"service status":  {"--user"},
	"sim":             {"--limit 20"},
}

// commandPaths includes the hidden commands.
func commandPaths(cmd *cobra.Command) []string {
	paths := []string{strings.TrimSpace(strings.TrimPrefix(cmd.CommandPath(), "tandem"))}
	for _, sub := range cmd.Commands() {
		paths = append(paths, commandPaths(sub)...)
	}
	return paths
}

func describeTree(t *testing.T, root string) string {
	t.Helper()
	var b strings.Builder
	err := filepath.Walk(root, func(path string, info fs.FileInfo, err error) error {
		if err == nil {
			fmt.Fprintln(&b, path, info.Mode(), info.Size(), info.ModTime())
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return b.String()
}

// makeEarlierDataDir leaves a data directory as an earlier release would: without marks, without this
// release's built-in model, and with a leftover that a node would clean up.
func makeEarlierDataDir(t *testing.T, dir string) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "mine.gguf")
	if err := os.WriteFile(file, gguftest.Llama().Bytes(), 0o644); err != nil {
		t.Fatal(err)
	}
	if code, _, errs := run(t, nil, "pull", file, "--data-dir", dir); code != 0 {
		t.Fatal(errs)
	}
	builtin, err := node.ModelPath(node.Config{DataDir: dir}, "tandem-tiny")
	leftover := filepath.Join(dir, "models", "partial", "upload-1")
	old := time.Now().AddDate(-1, 0, 0)
	if err = errors.Join(err, os.Remove(builtin), os.Remove(filepath.Join(dir, "models", ".tandem-models")),
		os.WriteFile(leftover, nil, 0o644), os.Chtimes(leftover, old, old)); err != nil {
		t.Fatal(err)
	}
}

func TestCommandsThatOnlyLookWriteNothing(t *testing.T) {
	for _, used := range []bool{false, true} {
		home := t.TempDir()
		dir := filepath.Join(home, "data")
		if used {
			makeEarlierDataDir(t, dir)
		}
		t.Setenv("HOME", home)
		t.Chdir(home)
		env := []string{"HOME=" + home, "NODE_DATA_DIR=" + dir, "NODE_GOSSIP=127.0.0.1:0", "NODE_PEER=127.0.0.1:0"}
		before := describeTree(t, home)
		for _, command := range commandPaths(newRoot(Env{})) {
			if slices.Contains(writingCommands, command) {
				continue
			}
			arguments, special := lookArguments[command]
			if !special {
				arguments = []string{"", "mine"}
			}
			if command == "service status" && runtime.GOOS == "windows" { // it has no user services
				arguments = []string{""}
			}
			ran := false
			for _, argument := range arguments {
				code, _, _ := run(t, env, strings.Fields(command+" "+argument)...)
				ran = ran || code != 2
				if after := describeTree(t, home); after != before {
					t.Fatalf("tandem %s %s has written; before:\n%s\nafter:\n%s", command, argument, before, after)
				}
			}
			if !ran {
				t.Errorf("tandem %s refused its arguments; add some to lookArguments", command)
			}
		}
		if _, out, errs := run(t, env, "models", "--quiet"); !strings.Contains(out, "tandem-tiny") || strings.Contains(out, "mine") != used {
			t.Errorf("models: %q, %q", out, errs)
		}
	}
}
