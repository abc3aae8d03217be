package secrets

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"tandem/cluster/identity"
	"tandem/node/api"
	"tandem/node/internal/config"
	"tandem/node/internal/proc"
)

// TestMadeKeyFollowsTheSecret: who knows a replaced secret can make its API key, which is
// then good for answers only. A key that somebody wrote himself stays.
func TestMadeKeyFollowsTheSecret(t *testing.T) {
	const first = "the secret of the tests"
	next, err := identity.Successor(first)
	if err != nil {
		t.Fatal(err)
	}
	id, err := identity.New(first, "11111111111111111111111111111111")
	if err != nil {
		t.Fatal(err)
	}
	n := &Keyring{Identity: id, env: &proc.Env{Config: config.Config{DataDir: t.TempDir(), Listen: "0.0.0.0:9494"}}}
	file := filepath.Join(n.env.Config.DataDir, "api-key")
	keys := func(changes State) []api.Key {
		t.Helper()
		keys, err := n.apiKeys(changes)
		if err != nil {
			t.Fatal(err)
		}
		if kept, err := os.ReadFile(file); err != nil || string(kept) != keys[0].Secret {
			t.Errorf("kept is %q, %v, in use %q", kept, err, keys[0].Secret)
		}
		return keys
	}
	old := keys(State{Secret: first})
	if len(old) != 1 || old[0].Scopes != 0 {
		t.Fatalf("at first %+v", old)
	}
	if err := id.Use(next, first); err != nil {
		t.Fatal(err)
	}
	changes := State{Secret: next, APIKeys: []string{old[0].Secret}}
	now := keys(changes)
	if len(now) != 2 || now[0].Secret == old[0].Secret || now[0].Scopes != 0 || now[1].Secret != old[0].Secret || now[1].Scopes != api.ScopeInfer {
		t.Errorf("after the change %+v", now)
	}
	if now[0].Tenant() != old[0].Tenant() {
		t.Error("the new key does not find the KV of the old one")
	}
	if again := keys(changes); !slices.Equal(again, now) {
		t.Errorf("after a restart %+v", again)
	}
	if err := os.WriteFile(file, []byte("a-key-of-my-own"), 0o600); err != nil {
		t.Fatal(err)
	}
	if kept := keys(State{Secret: next}); len(kept) != 1 || kept[0].Secret != "a-key-of-my-own" {
		t.Errorf("a key of one's own became %+v", kept)
	}
}
