package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestATemplateFromAFile(t *testing.T) {
	_, env := startNode(t, nil)
	const jinja = "{% for m in messages %}<{{ m.content }}>{% endfor %}"
	file := filepath.Join(t.TempDir(), "chat_template.jinja")
	for source, want := range map[string]string{
		jinja:                                 "fixed is tiny with the template",
		"{% for m in messages %}{{ m.role }}": "not a usable Jinja template",
		`{"chat_template": "` + jinja + `"}`:  "holds only the template",
		"":                                    "holds only the template",
	} {
		if err := os.WriteFile(file, []byte(source), 0o600); err != nil {
			t.Fatal(err)
		}
		if code, out, errs := run(t, env, "models", "template", "tiny", file, "fixed"); (code == 0) != (source == jinja) || !strings.Contains(out+errs, want) {
			t.Errorf("%q: %d %s%s", source, code, out, errs)
		}
	}
	if code, _, errs := run(t, env, "show", "fixed"); code != 0 {
		t.Error(errs)
	}
}
