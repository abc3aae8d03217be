package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestSandboxFollowsModelsDir(t *testing.T) {
	dir := t.TempDir()
	dropIn := filepath.Join(dir, "tandem.service.d", "models-dir.conf")
	s := systemd{&service{system: true, executable: "/usr/bin/tandem", config: filepath.Join(dir, "config.yaml")}}
	for _, step := range []struct{ settings, line string }{
		{"models-dir: /mnt/My Disk/tandem\n", `ReadWritePaths="-/mnt/My Disk/tandem"`},
		{"ctx: 8192\n", ""},
	} {
		if err := os.WriteFile(s.config, []byte(step.settings), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := s.allowModelsDir(dropIn); err != nil {
			t.Fatal(err)
		}
		text, _ := os.ReadFile(dropIn)
		if exists(dropIn) != (step.line != "") || !strings.Contains(string(text), step.line) {
			t.Errorf("with %q, the drop-in has %q; want %q", step.settings, text, step.line)
		}
	}
	for _, refused := range []string{"/home/me/models", "/tmp/models", "/mnt/100%", "models"} {
		if err := s.check(map[string][]string{"models-dir": {refused}}); err == nil || !strings.Contains(err.Error(), "--models-dir") {
			t.Errorf("%s: %v", refused, err)
		}
	}
}
