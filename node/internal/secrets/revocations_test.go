package secrets

import (
	"log/slog"
	"slices"
	"testing"

	"tandem/cluster/quorum"
	"tandem/node/api"
	"tandem/node/internal/config"
	"tandem/node/internal/proc"
)

func testRevocations(t *testing.T) *Revocations {
	t.Helper()
	env := &proc.Env{Log: slog.New(slog.DiscardHandler), Config: config.Config{DataDir: t.TempDir()}}
	r, err := openRevocations(&Keyring{env: env, api: &api.Server{}})
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// A key that is missing from a diverged Raft history stays revoked.
func TestRevocationsAfterRecoveringTwice(t *testing.T) {
	for _, test := range []struct {
		name, before, now string
		back              bool // the revocation was withdrawn
	}{
		{"one history", "t", "t", true},
		{"two", "t", "u", false},
		{"of an older version", "", "t", true},
	} {
		t.Run(test.name, func(t *testing.T) {
			before := quorum.State{ClusterID: "c", Generation: 2, Tag: test.before, Changes: 9}
			now := quorum.State{ClusterID: "c", Generation: 2, Tag: test.now, Changes: 10}
			r := testRevocations(t)
			before.Revocations = []string{"app"}
			r.Apply(before)
			r.Apply(now)
			if kept := slices.Contains(r.mu.all(), "app"); kept == test.back {
				t.Errorf("the key is refused: %v", kept)
			}
		})
	}
}
