package layout

import (
	"math"
	"runtime"
	"testing"
	"testing/fstest"
)

func TestCapacity(t *testing.T) {
	const mib = 1 << 20
	tests := []struct {
		name  string
		files map[string]string
		want  int64
	}{
		{"machine", nil, 4096 * mib},
		{"version 2", map[string]string{
			"proc/self/cgroup":                "0::/a/b\n",
			"sys/fs/cgroup/a/b/memory.max":    "max\n",
			"sys/fs/cgroup/a/memory.max":      "1073741824\n",
			"sys/fs/cgroup/a/memory.current":  "536870912\n",
			"sys/fs/cgroup/a/memory.stat":     "anon 1\ninactive_file 1048576\nactive_file 2097152\n",
			"sys/fs/cgroup/a/b/memory.events": "low 0\n",
		}, 512*mib + 3*mib},
		{"version 2, name of the host", map[string]string{
			"proc/self/cgroup":             "0::/../../x\n",
			"sys/fs/cgroup/memory.max":     "1073741824\n",
			"sys/fs/cgroup/memory.current": "0\n",
		}, 1024 * mib},
		{"version 1", map[string]string{
			"proc/self/cgroup": "5:devices:/x\n4:memory:/x\n0::/\n",
			"sys/fs/cgroup/memory/x/memory.limit_in_bytes": "2147483648\n",
			"sys/fs/cgroup/memory/x/memory.usage_in_bytes": "1073741824\n",
			"sys/fs/cgroup/memory/x/memory.stat":           "cache 7\ntotal_inactive_file 0\ntotal_active_file 1048576\n",
			"sys/fs/cgroup/memory/memory.limit_in_bytes":   "9223372036854771712\n",
			"sys/fs/cgroup/memory/memory.usage_in_bytes":   "1073741824\n",
		}, 1024*mib + mib},
		{"limit below the use", map[string]string{
			"proc/self/cgroup":             "0::/\n",
			"sys/fs/cgroup/memory.max":     "1\n",
			"sys/fs/cgroup/memory.current": "1073741824\n",
		}, 0},
		{"nonsense", map[string]string{"proc/self/cgroup": "x\n\n:\n0::\n::::\n"}, 4096 * mib},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			root := fstest.MapFS{}
			for name, text := range tt.files {
				root[name] = &fstest.MapFile{Data: []byte(text)}
			}
			if got := withinGroups(root, 4096*mib); got != tt.want {
				t.Errorf("got %d, want %d", got, tt.want)
			}
		})
	}
}

func TestOwnMemoryIncludesWorkersAndPageLockedWeights(t *testing.T) {
	memory := func(pid int) (resident, taken int64) {
		if pid == -7 {
			return 9, 5
		}
		return 4, 3
	}
	for unmapped, want := range map[int64][2]int64{0: {13, 8}, 4: {13, 8}, 20: {24, 23}} {
		forget := CountProcess(-7)
		CountUnmapped(-7, unmapped)
		resident, taken := ownMemory(memory)
		forget()
		CountUnmapped(-7, unmapped) // the worker has ended
		if _, after := ownMemory(memory); [2]int64{resident, taken} != want || after != 3 {
			t.Errorf("%d bytes unmapped: %d resident and %d taken, then %d; want %v, then 3", unmapped, resident, taken, after, want)
		}
	}
}

func TestHostCapacityIsKnown(t *testing.T) {
	if got := HostCapacity(); got <= 0 || (got == math.MaxInt64) != (runtime.GOOS == "darwin") || ResidentMemory() <= 0 {
		t.Errorf("capacity %d, resident %d", got, ResidentMemory())
	}
}
