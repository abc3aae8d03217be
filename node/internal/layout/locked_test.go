package layout_test

import (
	"testing"

	"tandem/node/internal/layout"
)

func TestLockedWeightsLeaveRoomForTheCacheAndTheOwner(t *testing.T) {
	kinds := map[string]int{}
	for host := int64(18 << 30); host <= 32<<30; host += 1 << 29 {
		r := layoutRequest("Qwen3-30B-A3B", 8)
		r.Shape.Stock, r.Host, r.Reserved = true, host, 2<<30
		l, err := layout.PlanLayout(r)
		if err != nil {
			t.Fatal(err)
		}
		spare := host - r.Reserved - l.Memory.KV - l.Memory.Compute/2 - l.Locked
		if room := layout.OwnerRoom(host - r.Reserved); spare < room || spare > room && !l.Unmapped {
			t.Errorf("of %d bytes, %d are locked and %d spare", host, l.Locked, spare)
		}
		if l.Unmapped {
			kinds["all"]++
		} else if l.Locked > 0 {
			kinds["part"]++
		}
		if less := l.LockedWithin(l.Memory.Compute / 2); less.Locked != 0 || less.Unmapped {
			t.Errorf("without free memory, %d bytes are locked", less.Locked)
		}
	}
	if kinds["all"] == 0 || kinds["part"] == 0 {
		t.Errorf("the layouts lock %v", kinds)
	}
}
