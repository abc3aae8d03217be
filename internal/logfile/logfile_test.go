package logfile

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestLogIsBounded(t *testing.T) {
	name := filepath.Join(t.TempDir(), "logs", "log")
	for start := range 2 { // a restart continues the file
		l := &File{Name: name, Limit: 10}
		fmt.Fprintln(l, "before it is open")
		if err := l.Open(); err != nil {
			t.Fatal(err)
		}
		for i := range 5 {
			fmt.Fprintf(l, "%d%d\n", start, i)
		}
		l.Close()
		fmt.Fprintln(l, "after it is closed")
	}
	for file, want := range map[string]string{name: "14\n", name + ".1": "11\n12\n13\n"} {
		if got, err := os.ReadFile(file); string(got) != want {
			t.Errorf("%s has %q, want %q: %v", file, got, want, err)
		}
	}
	for bytes, want := range map[int64][]string{2: nil, 4: {"14"}, 8: {"13", "14"}, 100: {"11", "12", "13", "14"}} {
		if got, err := Tail(name, bytes); err != nil || !slices.Equal(got, want) {
			t.Errorf("the last %d bytes have %q, want %q: %v", bytes, got, want, err)
		}
	}
}

func TestTailOfNoLog(t *testing.T) {
	if got, err := Tail(filepath.Join(t.TempDir(), "none"), 100); len(got) > 0 || err != nil {
		t.Errorf("got %q, %v", got, err)
	}
}

func TestRedact(t *testing.T) {
	for text, want := range map[string]string{
		"key=sk-tandem-ABCDEFGHIJ kv-disk-budget=1":    "key=(hidden) kv-disk-budget=1",
		"said the secret of a home, then short":        "said (hidden), then short",
		`"http://ann:pass@nas:8080/v1"`:                `"http://(hidden)@nas:8080/v1"`,
		`"https://cdn.example/f?a=1\u0026token=2" ref`: `"https://cdn.example/(hidden)?(hidden)" ref`,
		"https://nas/s/TOKEN/m.gguf: 404":              "https://nas/(hidden)/m.gguf: 404",
		"(http://box:80/TOKEN/v1), http://box/":        "(http://box:80/(hidden)/v1), http://box/",
		"https://huggingface.co/org/repo":              "https://huggingface.co/org/repo",
		`id=1 warning="tool \"private\" is twice" n=2`: `id=1 warning="tool (hidden) is twice" n=2`,
		"token hf_" + strings.Repeat("x", 30):          "token (hidden)",
	} {
		if got := Redact(text, []string{"", "short", "the secret of a home"}); got != want || Redact(got, nil) != got {
			t.Errorf("%q became %q, want %q", text, got, want)
		}
	}
}

func FuzzRedactWarning(f *testing.F) {
	f.Add(`a"; b\`)
	f.Add(`schema at x: keyword "`)
	f.Fuzz(func(t *testing.T, text string) {
		for _, format := range []string{
			"alias a fell back to b (u/m: upstream u responded with status 500: %s)",
			"m: the model's chat template refuses this conversation: %s",
			"m: chat template, line 3: %s",
			"prompt is too long; upstream u says: %s",
			"tools: described in plain text, because rendering them natively failed: %s",
			`schema at /properties/private: keyword "pattern": %s; it is not enforced`,
			"tool %q is defined more than once",
		} {
			if got := RedactWarning(fmt.Sprintf(format, text+" private")); strings.Contains(got, "private") {
				t.Errorf("%s became %s", format, got)
			}
		}
	})
}
