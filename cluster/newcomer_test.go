package cluster

import (
	"net/netip"
	"strings"
	"testing"
)

func TestNewcomerAwaitsNoCodeFromAnOlderRelease(t *testing.T) {
	for version, detail := range map[string]string{"0.5.0": "", "0.6.0": detailTakesCodes} {
		met := false
		c := &Cluster{cfg: Config{Newcomer: func(string, string) { met = true }}, memory: &memory{}}
		err := c.refusedAsNewcomer(hello{ID: "00000000000000000000000000000001", Version: version, Detail: detail}, netip.MustParseAddrPort("127.0.0.1:9495"))
		if older := detail == ""; met == older || c.AwaitsCode() == older || strings.Contains(err.text, version+", an older release") != older {
			t.Errorf("%s: met %v, awaits a code %v: %v", version, met, c.AwaitsCode(), err)
		}
	}
}
