package layout

import (
	"testing"
	"testing/fstest"
)

func TestExplicitLimitGrantsHostMemory(t *testing.T) {
	const mib = 1 << 20
	for _, c := range []struct{ limit, gpu, want int64 }{{64 * mib, 0, 64 * mib}, {64 * mib, 48 * mib, 16 * mib}, {64 * mib, 80 * mib, 0}, {1 << 60, 0, HostCeiling()}} {
		if got := GrantedHost(c.limit, c.gpu); got != c.want {
			t.Errorf("a limit of %d with %d on GPUs grants %d, want %d", c.limit, c.gpu, got, c.want)
		}
	}
	container := fstest.MapFS{"proc/self/cgroup": {Data: []byte("0::/a/b\n")},
		"sys/fs/cgroup/a/memory.max": {Data: []byte("500\n")}, "sys/fs/cgroup/a/b/memory.max": {Data: []byte("max\n")}}
	if got := groupCeiling(container, 900); got != 500 {
		t.Errorf("a control group of 500 bytes allows %d", got)
	}
}
