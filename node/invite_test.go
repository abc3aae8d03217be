package node

import (
	"testing"

	"tandem/internal/platform"
	"tandem/node/internal/datadir"
)

func TestTheSecretIsOfferedOnlyToARunningNode(t *testing.T) {
	c := Config{DataDir: t.TempDir(), Secret: "the secret of this cluster"}
	if got := RunningSecret(c); got != "" {
		t.Errorf("without a node: %q", got)
	}
	lock, err := datadir.Lock(c.DataDir)
	if err != nil {
		t.Fatal(err)
	}
	defer platform.Unlock(lock)
	if got := RunningSecret(c); got != c.Secret {
		t.Errorf("with a node: %q", got)
	}
}
