package kvcache_test

import (
	"testing"
	"time"

	"tandem/node/internal/kvcache"
	"tandem/node/internal/reports"
	"tandem/node/internal/selfbench"
)

// TestDiskRate: placement counts with the disk that a node has.
func TestDiskRate(t *testing.T) {
	var p kvcache.Cache
	if got := p.DiskRate(); got != 0 {
		t.Errorf("%g before anything was read", got)
	}
	p.RecordDiskRead(1<<10, time.Second) // one small block that had to wait
	for range 20 {
		p.RecordDiskRead(2e9, time.Second)
	}
	var l reports.ModelLoad
	selfbench.Report(selfbench.ModelRates{Disk: p.DiskRate()}, &l)
	if got := l.ForScheduler("m", time.Minute).DiskRate; got.Value < 1.9e9 || got.Value > 2e9 || got.Age != time.Minute {
		t.Errorf("%+v", got)
	}
}
