package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/text/encoding/unicode"
)

func TestCalcAndSimReadOrdinaryFiles(t *testing.T) {
	config, err := os.ReadFile(llama8b)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ command, text, want string }{
		{"calc --json", string(config), "131072"},
		{"calc --json", strings.Replace(string(config), "{", `{"time_step_limit": [-Infinity, NaN], "note": "\" NaN",`, 1), "131072"},
		{"sim --json --scenario", `{"nodes":"3xcpu","load":"chat,requests=2"}`, "3xcpu"},
	} {
		utf16, _ := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(c.text)
		for name, text := range map[string]string{"CONFIG.JSON": "\r\n" + c.text + "\r\n\r\n", "bom.Json": "\ufeff" + c.text, "utf16.json": utf16} {
			path := filepath.Join(t.TempDir(), name)
			if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			if code, out, errs := run(t, nil, append(strings.Fields(c.command), path)...); code != 0 || !strings.Contains(out, c.want) {
				t.Errorf("%s %s: status %d, %s%s", c.command, name, code, errs, out)
			}
		}
	}
}
