package node_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"regexp"
	"testing"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/engine/enginetest"
)

func TestTheAdvisedBrowserKeyOpensClusterAndChat(t *testing.T) {
	advice := regexp.MustCompile(`tandem keys create browser:([a-z+]+)`)
	household.RunAlways(t, func(t *testing.T, h *household.House) {
		n := h.Start(tinySpec(h, enginetest.Options{}, appAndRootKeys+frugal))
		for i, page := range []string{"../docs/guides/apps.md", "../webui/src/app.tsx", "../webui/src/ui/KeyDialog.tsx"} {
			text, err := os.ReadFile(page)
			command := advice.FindSubmatch(text)
			if command == nil {
				t.Fatalf("%s advises no key (%v)", page, err)
			}
			var created struct{ Key string }
			n.Until("the key is created", func(node.Status) bool {
				status, body := n.PostAs("secret-of-root", "/admin/keys/create", fmt.Sprintf(`{"name":"browser%d","options":%q}`, i, command[1]))
				return status == http.StatusOK && json.Unmarshal([]byte(body), &created) == nil
			})
			for _, r := range [][3]string{{"GET", "/admin/status"}, {"GET", "/v1/models"}, {"POST", "/v1/chat/completions", chat("Hello.", `,"max_tokens":1`)}} {
				if status := callWithKey(t, n, created.Key, r[0], r[1], r[2]); status != http.StatusOK {
					t.Errorf("the key of %s gets %d from %s", page, status, r[1])
				}
			}
		}
	})
}
