package config

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestSettingsAsWindowsWritesThem(t *testing.T) {
	load := func(text string) (Config, error) {
		yaml, err := ReadYAML([]byte("\ufeff" + text + "\r\n"))
		if err != nil {
			return Config{}, err
		}
		c, _, err := LoadConfig(Sources{YAML: yaml, YAMLName: "c.yaml", Env: []string{`USERPROFILE=C:\Users\Zoë`}})
		return c, err
	}
	c, err := load("data-dir: ~/tandem\r\n" + `model: D:\my models\a.gguf, C:\b.gguf`)
	if err != nil || c.DataDir != filepath.Join(`C:\Users\Zoë`, "tandem") || !slices.Equal(c.Models, []string{`D:\my models\a.gguf`, `C:\b.gguf`}) {
		t.Errorf("%q, %q, %v", c.DataDir, c.Models, err)
	}
	for value, want := range map[string]string{`"C:\Users\me"`: "single quotes", `"D:\tandem"`: "single quotes", `'%LocalAppData%\t'`: "not expanded", `$env:TEMP\t`: "not expanded"} {
		if _, err := load("data-dir: " + value); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", value, err)
		}
	}
}
