//go:build fabric && linux && cgo

package fabric

import (
	"bytes"
	"os"
	"os/exec"
	"testing"
	"testing/fstest"
)

// libfabric's own log shows which value it read, in a process that asked for the cache.
func TestRegistrationCacheIsOff(t *testing.T) {
	if os.Getenv("FABRIC_TEST_LIST") != "" {
		if _, err := Providers(); err != nil {
			t.Fatal(err)
		}
		return
	}
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestRegistrationCacheIsOff$")
	cmd.Env = append(os.Environ(), "FABRIC_TEST_LIST=1", "FI_PROVIDER=shm", "FI_LOG_LEVEL=info", "FI_MR_CACHE_MAX_COUNT=1024")
	out, err := cmd.CombinedOutput()
	if err != nil || !bytes.Contains(out, []byte("mr_cache_max_count=0\n")) {
		t.Errorf("libfabric did not read a cache size of 0: %v\n%.4000s", err, out)
	}
}

func TestHasIWARP(t *testing.T) {
	for kind, want := range map[string]bool{"1: CA\n": false, "4: RNIC\n": true} {
		if got := hasIWARP(fstest.MapFS{"dev0/node_type": {Data: []byte(kind)}}); got != want {
			t.Errorf("%q: got %v", kind, got)
		}
	}
}
