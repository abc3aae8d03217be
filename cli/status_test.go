package cli

import (
	"strings"
	"testing"
)

func TestStatusShowsGPUsAndMixedVersions(t *testing.T) {
	n := startKVNode(t)
	for version, mixed := range map[string]bool{"v1": false, "v2": true} {
		n.answers["/admin/status"] = `{"node":{"version":"v1"},
			"devices":[{"name":"CPU","kind":"cpu"},{"name":"CUDA0","description":"RTX 3090","kind":"gpu","total_bytes":25769803776}],
			"cluster":{"quorum":true,"members":[{"name":"n1","version":"v1"},{"name":"n2","version":"` + version + `"}]}}`
		_, out, errs, _ := n.run(t, "status")
		if !strings.Contains(out, "GPU: RTX 3090 (CUDA0), 24 GiB\n") || strings.Contains(out, "CPU") ||
			strings.Contains(out, "VERSION") != mixed || strings.Contains(out, "v2") != mixed {
			t.Errorf("peer at %s:\n%s%s", version, out, errs)
		}
	}
}
