package config

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
)

func TestEditKeepsTheRest(t *testing.T) {
	for _, c := range []struct {
		file, name string
		values     []string
		want       string
	}{
		{"", "ctx", []string{"8192"}, "ctx: \"8192\"\n"},
		{"# mine\n", "ctx", []string{"8192"}, "# mine\nctx: \"8192\"\n"},
		{"# mine\nctx: 4096 # short\nname: desk\n", "ctx", []string{"8192"}, "# mine\nctx: \"8192\" # short\nname: desk\n"},
		{"name: desk\n", "join", []string{"a", "b"}, "name: desk\njoin:\n  - \"a\"\n  - \"b\"\n"},
		{"# mine\nctx: 4096\nname: desk\n", "ctx", nil, "# mine\nname: desk\n"},
		{"# mine\nctx: 4096\n", "ctx", nil, "# mine\n"},
		{"name: desk\n", "ctx", nil, "name: desk\n"},
	} {
		if got, err := EditYAML([]byte(c.file), c.name, c.values); err != nil || string(got) != c.want {
			t.Errorf("%s %q in %q: got %q, want %q: %v", c.name, c.values, c.file, got, c.want, err)
		}
	}
}

func TestTypingErrorsNameTheirLine(t *testing.T) {
	for _, c := range []struct{ typed, says, corrected string }{
		{"secret = private", "colon and a space", "secret: private"},
		{"secret:private", "space after the colon", "secret: private"},
		{"secret:\u00a0private", "plain space", "secret: private"},
		{"```yaml", "delete it", ""},
	} {
		for _, first := range []string{"# mine\n", "name: desk\n"} {
			_, err := ReadYAML([]byte(first + c.typed + "\n"))
			if said := fmt.Sprint(err); !strings.HasPrefix(said, "line 2 ") || !strings.Contains(said, c.says) || strings.Contains(said, "private") {
				t.Errorf("%q: %v", first+c.typed, err)
			}
			if _, err := ReadYAML([]byte(first + c.corrected)); err != nil {
				t.Errorf("%q: %v", first+c.corrected, err)
			}
		}
	}
}

func TestAnEditThatWouldSpoilTheFileIsRefused(t *testing.T) {
	for _, file := range []string{"?", "models-dir: &disk /mnt\ndata-dir: *disk\n"} {
		if edited, err := EditYAML([]byte(file), "models-dir", []string{"/srv"}); err == nil {
			t.Errorf("%q became %q", file, edited)
		}
	}
}

func FuzzEditYAML(f *testing.F) {
	f.Add([]byte("# c\nname: desk\njoin: [a, b]\n"), `C:\models "x"`)
	f.Add([]byte("---\n"), "[::]:9494")
	f.Add([]byte("\ufeffmodels-dir: x\r\n"), "#1")
	f.Fuzz(func(t *testing.T, file []byte, value string) {
		want, err := ReadYAML(file)
		if err != nil {
			return
		}
		edited, err := EditYAML(file, "models-dir", []string{value})
		if err != nil {
			return
		}
		want["models-dir"] = []string{value}
		if got, err := ReadYAML(edited); err != nil || !maps.EqualFunc(got, want, slices.Equal) {
			t.Errorf("%q became %q, which reads as %q: %v", file, edited, got, err)
		}
	})
}
