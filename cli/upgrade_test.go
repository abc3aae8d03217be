package cli

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tandem/internal/program"
	"tandem/node"
)

func TestUpgradePreparationChecksTheNodesOwnSettings(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "config.yaml")
	prepare := func(settings string, slow bool) (int, string) {
		if err := os.WriteFile(file, []byte(settings), 0o600); err != nil {
			t.Fatal(err)
		}
		caller, _ := json.Marshal(program.Caller{Args: []string{"serve", "--unknown", "1", "--config", file}, Slow: slow})
		var out strings.Builder
		code := Run(t.Context(), Env{Args: []string{"upgrade", "prepare", "", "--data-dir", dir}, Environ: []string{"TANDEM_UPGRADE_CALLER=" + string(caller)}, Out: &out, Err: &out})
		return code, out.String()
	}
	for name, value := range map[string]string{"keepalive": "2h", "secret-file": filepath.Join(dir, "gone")} {
		if code, said := prepare(name+": "+value, true); code == 0 || !strings.Contains(said, name) {
			t.Errorf("with %s: status %d, %s", name, code, said)
		}
	}
	if code, said := prepare("keep-alive: 2h", true); code != 0 {
		t.Errorf("with the corrected file: %s", said)
	}
	if code, said := prepare("", false); (code != 0) != node.IsSlowBuild() {
		t.Errorf("in place of a fast build: status %d, %s", code, said)
	}
}
