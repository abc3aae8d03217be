package cli

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"

	"tandem/node"
	"tandem/node/api"
)

func TestLockLaunchAndRevoke(t *testing.T) {
	t.Parallel()
	n, env := startNode(t, nil)
	n.Until("it has quorum", func(s node.Status) bool { return s.Cluster.Quorum })
	data := filepath.Join(n.Dir, "data")
	expect := func(want int, says string, args ...string) string {
		t.Helper()
		code, out, errs := run(t, append(env, "NODE_DATA_DIR="+data), append(args, "--data-dir", data)...)
		if code != want || !strings.Contains(out+errs, says) {
			t.Fatalf("%v: status %d, %s%s; want %d, %s", args, code, out, errs, want, says)
		}
		return strings.TrimSpace(out)
	}
	agentKey := func(more ...string) string {
		t.Helper()
		var ag agent
		if err := json.Unmarshal([]byte(expect(0, "", append([]string{"launch", "codex", "--json"}, more...)...)), &ag); err != nil {
			t.Fatal(err)
		}
		return lookup(ag.Env, "TANDEM_API_KEY")
	}
	if key := agentKey(); key != "unused" {
		t.Errorf("without keys the agent gets %q", key)
	}
	expect(0, filepath.Join(data, "api-key"), "keys", "lock")
	key := agentKey()
	askNode(t, n, key)
	if status, _ := n.PostAs(key, "/admin/cluster/join", `{"secret":true}`); status != http.StatusForbidden {
		t.Errorf("the agent's key asks for the secret: %d", status)
	}
	own := expect(0, "", "keys", "create", "agent")
	if got := agentKey("--api-key", own); got != own {
		t.Errorf("a key for infer became %q", got)
	}
	expect(1, "nothing was changed", "keys", "revoke", "agnet")
	if out := expect(0, "made/client (fingerprint ", "keys", "revoke", key); strings.Contains(out, key) {
		t.Errorf("the key is printed: %s", out)
	}
	n.Until("the key is refused", func(node.Status) bool { status, _ := n.PostAs(key, "/tokenize", "{}"); return status == 401 })
	expect(1, "client key is revoked", "launch", "codex", "--json")
	expect(0, "agent (fingerprint ", "keys", "delete", own)
}

// A node up to 0.3.0 stores whatever it is asked to revoke, and reports success.
func TestOlderNodeGetsOnlyKnownNamesAndFingerprints(t *testing.T) {
	fingerprint := api.Key{Secret: "key-of-app"}.Fingerprint()
	mux := http.NewServeMux()
	mux.HandleFunc("/admin/keys", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `{"keys":[{"name":"app","fingerprint":%q}]}`, fingerprint)
	})
	mux.HandleFunc("/admin/keys/revoke", func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		w.Write(body)
	})
	server := httptest.NewServer(mux)
	defer server.Close()
	for text, says := range map[string]string{"app": "app is revoked", "key-of-app": fingerprint + " is revoked", "apq": "nothing was changed"} {
		code, out, errs := run(t, []string{"NODE_LISTEN=" + server.Listener.Addr().String()}, "keys", "revoke", text)
		if !strings.Contains(out+errs, says) || (code == 0) != (text != "apq") {
			t.Errorf("%s: status %d, %s%s", text, code, out, errs)
		}
	}
}

func TestStatusPrintsWarningsAboutAccess(t *testing.T) {
	var s node.Status
	var out strings.Builder
	if err := json.Unmarshal([]byte(`{"warnings":[{"code":"access","message":"it is open","remedy":"close it"}]}`), &s); err != nil {
		t.Fatal(err)
	}
	if err := printStatus(&out, s); err != nil || !strings.Contains(out.String(), "warning: it is open; close it\n") {
		t.Errorf("%v: %s", err, out.String())
	}
}
