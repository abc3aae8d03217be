package reports

import (
	"testing"

	"tandem/node/engine"
)

func TestPoolInAReport(t *testing.T) {
	for _, tc := range []struct {
		name        string
		stats       engine.Stats
		slots, free int // -1: not reported
	}{
		{"whole contexts", engine.Stats{Running: 2}, 4, -1},
		{"idle", engine.Stats{KVPool: 1000, KVFree: 1000}, 4, 1000},
		{"room", engine.Stats{KVPool: 8192, KVFree: 5000, Running: 2}, 4, 4864},
		{"full", engine.Stats{KVPool: 8192, KVFree: 100, Running: 2}, 2, 0},
		{"a request waits for rows", engine.Stats{KVPool: 8192, KVFree: 3000, Running: 1, Queued: 1}, 1, 2816},
	} {
		l := ModelLoad{Slots: 4}
		l.SetPool(tc.stats)
		m := l.ForScheduler("m", 0)
		if m.Slots != tc.slots || m.SharesKV != (tc.free >= 0) || m.KVFree != max(tc.free, 0) {
			t.Errorf("%s: %d slots, pool %v, %d tokens free", tc.name, m.Slots, m.SharesKV, m.KVFree)
		}
	}
}
