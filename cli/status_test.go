package cli

import (
	"strings"
	"testing"

	"tandem/scheduler"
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

func TestStatusShowsMemory(t *testing.T) {
	n := startKVNode(t)
	n.answers["/admin/status"] = `{"cluster":{"quorum":true,"members":[
		{"name":"attic","memory":{"host_bytes":3072,"gpu_bytes":3072,"residents":[
			{"name":"coder","kind":"model","host_bytes":1,"gpu_bytes":2048,"pinned":true,"reason":"a pin"},
			{"name":"big","kind":"stage","host_bytes":1024,"loading":true}]},
		 "memory_changes":[{"loaded":true,"name":"task"},{"name":"task","kind":"model","reason":"its memory is needed for coder"}]},
		{"name":"mac","memory":{"host_bytes":9223372036854775807,"residents":[{"name":"coder","kind":"model","host_bytes":2048}]}},
		{"name":"old"}]},
		"pins":[{"model":"coder","placed":["attic"],"loaded":["attic"]}],"away":[{"model":"poet","node":"nas","disk":true}]}`
	want := `Away, because nas cannot reach the file: poet.

memory of attic:
  GPU [BBBBBBBBBBBBBBBBBBBB..........] 2.0 KiB used, 1.0 KiB free
  RAM [aaaaaaaaaaB...................] 1.0 KiB used, 2.0 KiB free
  a  big    stage  1.0 KiB  loading
  B  coder  model  2.0 KiB  pinned, reason: a pin
  unloaded task (model) a long while ago: its memory is needed for coder
memory of mac:
  RAM [BBBBBBBBBBBBBBBBBBBBBBBBBBBBBB] 2.0 KiB used
  B  coder  model  2.0 KiB  ` + `
memory of old: not reported
coder is pinned to attic
`
	if _, out, errs, _ := n.run(t, "status"); !strings.Contains(out, want) {
		t.Errorf("got:\n%s%s\nwant:\n%s", out, errs, want)
	}
}

func TestShortStatusShowsRAMThatOtherProgramsDoNotChange(t *testing.T) {
	for want, m := range map[string]scheduler.Memory{
		"0 B of 24 GiB RAM": {HostBytes: 15 << 30, RAMBytes: 24 << 30},
		"0 B of 15 GiB RAM": {HostBytes: 15 << 30}, // an older node
	} {
		if got := memoryInWords(&m, ""); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}
