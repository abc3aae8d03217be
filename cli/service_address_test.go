package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tandem/node"
)

func TestAServiceAddressSignsInOnlyOnATerminal(t *testing.T) {
	for _, keys := range [][]string{nil, {"sk-a-key-of-the-tests"}} {
		var dataDir string
		n, _ := startNode(t, func(c *node.Config) { c.APIKeys, dataDir = keys, c.DataDir })
		settings := map[string][]string{"listen": {n.Addr()}, "data-dir": {dataDir}}
		if keys != nil {
			settings["api-key"] = keys
		}
		s := systemd{&service{config: filepath.Join(t.TempDir(), "config.yaml")}}
		if err := os.WriteFile(s.config, settingsYAML(settings), 0o600); err != nil {
			t.Fatal(err)
		}
		if got := serviceAddress(t.Context(), s, false); got != n.URL {
			t.Errorf("keys %v, in a pipe: %q, want %s", keys, got, n.URL)
		}
		got := serviceAddress(t.Context(), s, true)
		if banner, _ := n.Banner(); got == "" || !strings.Contains(banner, "web UI      "+got+"\n") {
			t.Errorf("keys %v, on a terminal: %q, want the address in %s", keys, got, banner)
		}
		n.Close()
		if got := serviceAddress(t.Context(), s, true); got != "" {
			t.Errorf("keys %v, stopped: %q", keys, got)
		}
	}
}
