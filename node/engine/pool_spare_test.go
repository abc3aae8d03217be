package engine_test

import (
	"testing"

	"tandem/node/engine"
)

func TestSpareDeviceBytes(t *testing.T) {
	p := engine.NewPool(engine.PoolConfig{GPUBudget: 10})
	defer p.Close(t.Context())
	release, _ := p.ReserveSpare("replica", engine.Memory{Device: 7}, func() {})
	held := p.SpareDeviceBytes()
	if release(); held != 7 || p.SpareDeviceBytes() != 0 {
		t.Errorf("%d bytes, and %d after the release", held, p.SpareDeviceBytes())
	}
}
