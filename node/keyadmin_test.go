package node_test

import (
	"bufio"
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/engine/enginetest"
	"tandem/node/nodetest"
)

const appAndRootKeys = "--api-key app:infer=secret-of-app --api-key root=secret-of-root"

// call sends a request with a key and returns the status.
func callWithKey(t *testing.T, n testNode, key, method, path, body string) int {
	t.Helper()
	req, err := http.NewRequest(method, "http://"+n.Addr()+path, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Authorization", "Bearer "+key)
	resp, err := clientOf(n).Do(req)
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
	return resp.StatusCode
}

// A key that is revoked at one node is refused by all, also by one that starts again
// while there is nobody to agree with.
func TestRevokedKeysAreRefusedEverywhere(t *testing.T) {
	household.RunAlways(t, func(t *testing.T, h *household.House) {
		nodes := h.StartCluster(2, tinySpec(h, enginetest.Options{}, appAndRootKeys))
		models := func(n *household.Machine) int { return callWithKey(t, n, "secret-of-app", "GET", "/v1/models", "") }
		for _, n := range nodes {
			if status := models(n); status != 200 {
				t.Fatalf("before: %d", status)
			}
		}
		nodes[0].Until("the revocation is agreed on", func(node.Status) bool {
			return callWithKey(t, nodes[0], "secret-of-root", "POST", "/admin/keys/revoke", `{"key":"app"}`) == 200
		})
		for _, n := range nodes {
			n.Until("the key is refused", func(node.Status) bool { return models(n) == 401 })
		}
		nodes[0].Shutdown()
		nodes[1].Shutdown()

		again := nodes[1]
		if _, err := os.Stat(filepath.Join(again.DataDir(), "revoked-keys.json")); err != nil {
			t.Fatal(err)
		}
		startAgain(again)
		if status := models(again); status != 401 {
			t.Errorf("after a restart alone: %d", status)
		}
		if status := callWithKey(t, again, "secret-of-root", "GET", "/v1/models", ""); status != 200 {
			t.Errorf("the other key: %d", status)
		}
	})
}

// A node that gives up what it had agreed on alone, because the cluster that it joins has
// more of it, takes its revoked keys along.
func TestRevokedKeysOutliveTheirCluster(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		spec := tinySpec(h, enginetest.Options{}, appAndRootKeys)
		spec.Alone = true
		agree := func(n *household.Machine, path, body string) {
			n.Until(body, func(node.Status) bool { return callWithKey(t, n, "secret-of-root", "POST", path, body) == 200 })
		}
		first := h.Start(spec)
		agree(first, "/admin/keys/revoke", `{"key":"app"}`)
		first.Shutdown()
		second := h.Start(spec)
		for _, preset := range []string{"random", "round-robin", "random"} {
			agree(second, "/admin/cluster/settings", `{"name":"preset","value":"`+preset+`"}`)
		}
		first.Spec.Flags += " --join " + second.GossipAddr()
		startAgain(first)
		second.Until("the key is refused in its new cluster", func(node.Status) bool {
			if status := callWithKey(t, first, "secret-of-app", "GET", "/v1/models", ""); status != 401 {
				t.Fatalf("where it was revoked: %d", status)
			}
			return callWithKey(t, second, "secret-of-app", "GET", "/v1/models", "") == 401
		})
	})
}

func TestAdminCallsAreEvents(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t, enginetest.Options{}, func(c *node.Config) { c.APIKeys = []string{"root=secret-of-root"} })
	req, _ := http.NewRequest(http.MethodGet, n.URL+"/admin/events", nil)
	req.Header.Set("Authorization", "Bearer secret-of-root")
	events, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer events.Body.Close()
	asked := make(chan struct{})
	go func() {
		defer close(asked)
		callWithKey(t, n, "secret-of-root", "POST", "/admin/kv/verify", "{}")
	}()
	lines := bufio.NewScanner(events.Body)
	for lines.Scan() {
		data, ok := strings.CutPrefix(lines.Text(), "data: ")
		if !ok || !strings.Contains(data, `"admin_called"`) {
			continue
		}
		var e struct{ Data node.AdminCalled }
		if err := json.Unmarshal([]byte(data), &e); err != nil || e.Data.Key != "root" || e.Data.Route != "/admin/kv/verify" || e.Data.Method != "POST" || e.Data.Status != 200 || e.Data.From != "127.0.0.1" {
			t.Errorf("%v, %s", err, data)
		}
		<-asked
		return
	}
	t.Errorf("the stream ended: %v", lines.Err())
}
