package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"tandem/node"
	"tandem/node/api"
)

// run executes a command line in a data folder of its own.
func run(t *testing.T, environ []string, args ...string) (code int, out, errs string) {
	t.Helper()
	var o, e bytes.Buffer
	environ = append([]string{"NODE_DATA_DIR=" + t.TempDir(), "NODE_LISTEN=127.0.0.1:1"}, environ...)
	code = Run(context.Background(), Env{Args: args, Environ: environ, In: strings.NewReader(""), Out: &o, Err: &e})
	return code, o.String(), e.String()
}

// What a user wrote wrong ends with status 2, names what is allowed, and starts
// nothing.
func TestBadCommandLines(t *testing.T) {
	for _, tt := range []struct {
		name string
		args []string
		says []string
	}{
		{"a value", []string{"--ctx", "banana"}, []string{"--ctx", `"banana"`, "whole number"}},
		{"two values", []string{"--ctx", "1", "--kv-type", "banana"}, []string{"--ctx", "--kv-type", "f16, q8_0, q4_0"}},
		{"an unknown flag", []string{"--colour", "red"}, []string{"--colour"}},
		{"an unknown command", []string{"dance"}, []string{"dance", "--help"}},
		{"a missing argument", []string{"pull"}, []string{"pull", "one model reference"}},
		{"a config that is not there", []string{"--config", "/does/not/exist"}, []string{"--config"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			code, out, errs := run(t, nil, tt.args...)
			if code != 2 || out != "" {
				t.Errorf("status %d, output %q", code, out)
			}
			for _, word := range tt.says {
				if !strings.Contains(errs, word) {
					t.Errorf("%q does not say %q", errs, word)
				}
			}
		})
	}
}

func TestConfigShowsWhereValuesComeFrom(t *testing.T) {
	file := filepath.Join(t.TempDir(), "c.yaml")
	if err := os.WriteFile(file, []byte("ctx: 8192\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	code, out, errs := run(t, []string{"NODE_PARALLEL=2"}, "config", "--config", file, "--batch", "64")
	if code != 0 {
		t.Fatal(errs)
	}
	for _, want := range [][]string{{"ctx", "8192", file}, {"parallel", "2", "NODE_PARALLEL"}, {"batch", "64", "--batch"}, {"block", "64", "default"}} {
		found := false
		for line := range strings.Lines(out) {
			f := strings.Fields(line)
			found = found || len(f) == 3 && f[0] == want[0] && f[1] == want[1] && f[2] == want[2]
		}
		if !found {
			t.Errorf("no line %v in:\n%s", want, out)
		}
	}
}

func TestModelsListsTheBuiltInOne(t *testing.T) {
	code, out, errs := run(t, []string{"HOME=/nonexistent"}, "models", "--quiet")
	if code != 0 || !strings.Contains(out, "tandem-tiny") {
		t.Errorf("status %d, %q, %q", code, out, errs)
	}
}

// The running node may have another data folder than the user.
func TestModelsAreThoseOfTheNode(t *testing.T) {
	_, env := startNode(t, nil)
	for _, args := range [][]string{{"models"}, {"models", "--quiet"}, {"__complete", "run", ""}} {
		if code, out, errs := run(t, env, args...); code != 0 || !slices.Contains(strings.Fields(out), "tiny") {
			t.Errorf("%v: status %d, %q, %q", args, code, out, errs)
		}
	}
	var got []api.Model
	_, out, _ := run(t, env, "models", "--json")
	err := json.Unmarshal([]byte(out), &got)
	i := slices.IndexFunc(got, func(m api.Model) bool { return m.Name == "tiny" })
	if err != nil || i < 0 {
		t.Fatalf("%v in %q", err, out)
	}
	if m := got[i]; m.Size == 0 || m.Digest == "" || m.Modified.IsZero() || m.ContextLength != 1024 || m.Source == "" || !m.Default {
		t.Errorf("%+v", m)
	}
}

func TestWithoutANodeStatusSaysHowToStartOne(t *testing.T) {
	code, _, errs := run(t, nil, "status")
	if code != 1 || !strings.Contains(errs, "no node is reachable at http://127.0.0.1:1") || !strings.Contains(errs, "start one") {
		t.Errorf("status %d, %q", code, errs)
	}
}

// Another machine's node that does not answer is an error: this machine's models are
// neither deleted nor added to nor asked instead.
func TestAnotherNodeIsNotReplacedByThisMachine(t *testing.T) {
	here := []string{"NODE_DATA_DIR=" + t.TempDir(), "HOME=/nonexistent"}
	mine := filepath.Join(t.TempDir(), "mine.gguf")
	model, err := os.ReadFile("../node/models/builtin/tandem-tiny.gguf")
	if err == nil {
		err = os.WriteFile(mine, model, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	if code, _, errs := run(t, here, "pull", mine); code != 0 || !strings.Contains(errs, "mine is in "+strings.TrimPrefix(here[0], "NODE_DATA_DIR=")) {
		t.Fatal(errs)
	}
	there := append(here, "NODE_LISTEN=box2.invalid:9494") // .invalid never resolves
	for _, args := range [][]string{{"rm", "mine"}, {"pull", "smollm2:135m"}, {"run", "tandem-tiny", "Hello."}} {
		if code, out, errs := run(t, there, args...); code != 1 || !strings.Contains(errs, "no node is reachable at http://box2.invalid:9494") {
			t.Errorf("%v: status %d, %q, %q", args, code, out, errs)
		}
	}
	if _, out, errs := run(t, here, "models", "--quiet"); !strings.Contains(out, "mine") {
		t.Errorf("the model of this machine is gone: %q, %q", out, errs)
	}
}

// A question on the command line is answered by a node that lives for it, with
// the real engine and the built-in model.
func TestRunAnswersWithoutANode(t *testing.T) {
	code, out, errs := run(t, anyPorts, "run", "--model", "tandem-tiny", "--ctx", "256", "tandem-tiny", "What is a KV block?")
	if code != 0 || len(strings.TrimSpace(out)) < 10 || strings.Contains(out, "tokens/s") || !strings.Contains(errs, "tokens/s") {
		t.Errorf("status %d, %q, %q", code, out, errs)
	}
}

func TestRunDoesNotReplaceAModel(t *testing.T) {
	_, env := startNode(t, nil)
	for _, args := range [][]string{{"qwen3:4b", "Say hello."}, {"qwen3", "Say", "hello."}, {"qwen3"}} {
		if code, out, errs := run(t, env, append([]string{"run"}, args...)...); code != 1 || out != "" || !strings.Contains(errs, `model "qwen3`) {
			t.Errorf("%v: status %d, %q, %q", args, code, out, errs)
		}
	}
	for _, args := range [][]string{{"Say hello."}, {"tiny", "Say", "hello."}} {
		if code, out, errs := run(t, env, append([]string{"run"}, args...)...); code != 0 || out == "" {
			t.Errorf("%v: status %d, %q, %q", args, code, out, errs)
		}
	}
}

// --model names the model, and the arguments are the prompt, also where they are one word.
func TestRunAsksTheModelOfItsFlag(t *testing.T) {
	n := startKVNode(t)
	n.answers["/healthz"], n.answers["/v1/models"] = "{}", `{"data":[{"id":"a","default":true},{"id":"b"}]}`
	n.answers["/v1/chat/completions"] = "{}"
	for _, tt := range []struct {
		args []string
		code int
		says string // what the node is asked, or the error
	}{
		{[]string{"--model", "b", "Hello"}, 0, `"content":"Hello"}],"model":"b"`},
		{[]string{"--model", "/srv/b.gguf", "a", "word"}, 0, `"content":"a word"}],"model":"b"`},
		{[]string{"--model", "b", "b", "Hello"}, 0, `"content":"Hello"}],"model":"b"`},
		{[]string{"--model", "c", "Hello"}, 1, `model "c" was not found`},
		{[]string{"--model", "/srv/c d.gguf", "Hello"}, 1, `model "c d" was not found`},
		{[]string{"--model", "a,b", "Hello"}, 2, "several models"},
	} {
		code, _, errs, asked := n.run(t, append([]string{"run"}, tt.args...)...)
		if code != tt.code || !strings.Contains(asked+errs, tt.says) {
			t.Errorf("%v: status %d, asked %s, %s", tt.args, code, asked, errs)
		}
	}
	if code, out, errs := run(t, anyPorts, "run", "--model", "tandem-tiny", "--ctx", "256", "Hello"); code != 0 || out == "" {
		t.Errorf("without a node: status %d, %q, %q", code, out, errs)
	}
}

// A script learns that its question failed.
func TestRunFailsWithItsQuestion(t *testing.T) {
	n := startKVNode(t)
	n.answers["/healthz"], n.answers["/v1/models"] = "{}", `{"data":[{"id":"m"}]}`
	n.answers["/v1/chat/completions"] = `{"error":{"message":"it does not fit"}}`
	var out, errs bytes.Buffer
	env := Env{Args: []string{"run"}, Environ: []string{"NODE_DATA_DIR=" + t.TempDir(), "NODE_LISTEN=" + n.Listener.Addr().String()}, In: strings.NewReader("Hello\n"), Out: &out, Err: &errs}
	if code := Run(context.Background(), env); code != 1 || !strings.Contains(errs.String(), "it does not fit") {
		t.Errorf("status %d, %q, %q", code, out.String(), errs.String())
	}
}

func TestRefusedKeySaysWhereOneIs(t *testing.T) {
	_, env := startNode(t, func(c *node.Config) { c.APIKeys = []string{"sk-12345678"} })
	if code, _, errs := run(t, env, "status"); code != 1 || !strings.Contains(errs, "--api-key or NODE_API_KEY") || !strings.Contains(errs, "the file api-key") {
		t.Errorf("status %d, %q", code, errs)
	}
	if code, _, errs := run(t, env, "status", "--api-key", "sk-12345678"); code != 0 {
		t.Errorf("status %d, %q", code, errs)
	}
}

// TestHelpIsAboutTheCommand: what a command is about is not lost among the settings of a
// node, and the help of a node has them all.
func TestHelpIsAboutTheCommand(t *testing.T) {
	for args, want := range map[string][]string{
		"pull --help":            {"Download or import a model", "tandem pull REF", "--all", "--listen ADDR", "tandem serve --help"},
		"kv ls --help":           {"--json", "--listen ADDR"},
		"calc --help":            {"--kv-type", "--goodput"},
		"sim --help":             {"--model", "--disagg", "--queue", "--trace"},
		"service install --help": {"--no-start", "--kv-type"},
		"--help":                 {"Commands:", "pull", "--kv-type f16|q8_0|q4_0", "NODE_KV_TYPE"},
	} {
		code, out, errs := run(t, nil, strings.Fields(args)...)
		for _, w := range want {
			if code != 0 || !strings.Contains(out, w) {
				t.Errorf("%s: %d, no %q in\n%s%s", args, code, w, out, errs)
			}
		}
		if n := strings.Count(out, "\n"); n > 30 && (strings.HasPrefix(args, "pull") || strings.HasPrefix(args, "kv")) {
			t.Errorf("%s: %d lines", args, n)
		}
	}
}
