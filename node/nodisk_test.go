package node_test

import (
	"bytes"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/engine/enginetest"
)

// storesRunOf reports whether a node's KV files hold the token ids of a repeated letter.
func storesRunOf(t *testing.T, dataDir, letter string) (found bool) {
	t.Helper()
	tokens, err := enginetest.Vocab{}.Tokenize(letter, false)
	if err != nil || tokens[0] > 255 {
		t.Fatal(tokens, err)
	}
	run := bytes.Repeat([]byte{byte(tokens[0]), 0, 0, 0}, 16)
	err = filepath.WalkDir(filepath.Join(dataDir, "kv"), func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() {
			return err
		}
		data, err := os.ReadFile(path)
		found = found || bytes.Contains(data, run)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return found
}

// The entry node forwards to the decode node, which has the entry node prefill.
func TestDiskOptOutAcrossNodes(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		o := enginetest.Options{TokenTime: 100 * time.Microsecond}
		nodes := startMachines(h, tinySpec(h, o, "--disagg always --role prefill"), tinySpec(h, o, "--disagg always --role decode"))
		for letter, option := range map[string]string{"p": "", "s": `,"disk_cache":false`} {
			_, head := ask(t, nodes[0], chat(strings.Repeat(letter, 800), `,"max_tokens":4`+option), 200)
			if head.Get("X-Tandem-Node") != "n2" {
				t.Errorf("not forwarded: %s", head.Get("X-Tandem-Reason"))
			}
		}
		nodes[1].Until("both remote prefills are complete", func(node.Status) bool {
			return counted(t, nodes[1], `tandem_kv_moves_total{outcome="complete"}`) == 2
		})
		for _, n := range nodes {
			n.Shutdown()
			if public, secret := storesRunOf(t, n.DataDir(), "p"), storesRunOf(t, n.DataDir(), "s"); !public || secret {
				t.Errorf("%s has on disk: the ordinary prompt %t, the one that opted out %t", n.Name, public, secret)
			}
		}
	})
}
