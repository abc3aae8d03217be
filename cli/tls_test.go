package cli

import (
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tandem/node"
)

func TestCommandsFollowHTTPS(t *testing.T) {
	t.Parallel()
	n, env := startNode(t, func(c *node.Config) { c.TLS, c.Secret = "auto", "the secret of the tests" })
	must := func(args ...string) string {
		t.Helper()
		code, out, errs := run(t, env, args...)
		if code != 0 {
			t.Fatalf("%v: status %d, %s", args, code, errs)
		}
		return out
	}
	if !strings.Contains(n.Welcome(), "https://"+n.Addr()) {
		t.Errorf("the banner: %s", n.Welcome())
	}
	authority, file := must("tls", "export"), filepath.Join(t.TempDir(), "ca.crt")
	if err := os.WriteFile(file, []byte(authority), 0o600); err != nil {
		t.Fatal(err)
	}
	// Clients have installed the authority, so every release must derive the same from a secret.
	block, _ := pem.Decode([]byte(authority))
	if root, err := x509.ParseCertificate(block.Bytes); err != nil || root.Subject.CommonName != "tandem cluster CA 8f0e9b90" {
		t.Fatalf("the authority has changed: %v\n%s", err, authority)
	}
	must("run", "--tls-ca", file, "tiny", "Hello")

	var ag agent
	if err := json.Unmarshal([]byte(must("launch", "codex", "--json")), &ag); err != nil {
		t.Fatal(err)
	}
	if saved, err := os.ReadFile(lookup(ag.Env, "CODEX_CA_CERTIFICATE")); err != nil || string(saved) != authority || !strings.Contains(ag.script(), "https://"+n.Addr()) {
		t.Errorf("launch: %v, %s", err, ag.script())
	}

	if out := must("cluster", "rotate-secret"); !strings.Contains(out, "tandem tls export") {
		t.Errorf("a rotation does not say what to do: %s", out)
	}
	if code, _, errs := run(t, env, "status", "--tls-ca", file); code != 1 || !strings.Contains(errs, "tandem tls export") {
		t.Errorf("with the old authority: status %d, %s", code, errs)
	}
}

// The request that detects HTTPS is unencrypted, and a TLS setting rules out plain HTTP.
func TestKeyIsNotSentBeforeHTTPSIsDetected(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "" {
			t.Errorf("%s carries the key", r.URL)
		}
		http.Error(w, "Client sent an HTTP request to an HTTPS server.", http.StatusBadRequest)
	}))
	defer server.Close()
	env := []string{"NODE_LISTEN=" + server.Listener.Addr().String(), "NODE_API_KEY=sk-12345678"}
	for _, args := range [][]string{{"status"}, {"status", "--tls", "auto"}} {
		if code, _, errs := run(t, env, args...); code != 1 || !strings.Contains(errs, "does not serve HTTPS") {
			t.Errorf("%v: status %d, %s", args, code, errs)
		}
	}
}

func TestBadTLSSettings(t *testing.T) {
	_, statErr := os.Stat("missing")
	for args, says := range map[string]string{
		"serve --tls-key a":                          "only one is given",
		"config --tls auto --tls-cert a --tls-key b": "both are given",
		"config --tls on":                            "off, auto",
		"serve --tls-cert missing --tls-key missing": "--tls-cert: " + statErr.Error(),
	} {
		if code, _, errs := run(t, nil, strings.Fields(args)...); code == 0 || !strings.Contains(errs, says) {
			t.Errorf("%s: status %d, %s", args, code, errs)
		}
	}
}
