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
		`"https://cdn.example/f?a=1\u0026token=2" ref`: `"https://cdn.example/f?(hidden)" ref`,
		"token hf_" + strings.Repeat("x", 30):          "token (hidden)",
	} {
		if got := Redact(text, []string{"", "short", "the secret of a home"}); got != want {
			t.Errorf("%q became %q, want %q", text, got, want)
		}
	}
}
