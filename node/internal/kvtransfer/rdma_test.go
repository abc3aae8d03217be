package kvtransfer

import (
	"errors"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"tandem/xfer"
)

func TestASlowLinkGetsARate(t *testing.T) {
	for _, speed := range []float64{100e3, 1.5e6, 125e6, 12e9} {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			rate, err := readRate(probeBytes, func(bytes int) error {
				time.Sleep(time.Duration(float64(bytes) / speed * float64(time.Second)))
				return nil
			})
			if took := time.Since(start); err != nil || math.Abs(rate/speed-1) > 0.01 || took > memoryTime/2 {
				t.Errorf("%g bytes/s: measured %g in %v, %v", speed, rate, took, err)
			}
		})
	}
}

func TestAForcedTransportIsTakenWhileItWorks(t *testing.T) {
	b := newBulkWays(nil)
	b.forced = xfer.RDMA
	b.measured("peer", xfer.TCP, 100e6, true)
	b.opened("peer", xfer.RDMA, 1e6)
	if way, carrier := b.way("peer"), b.network("peer"); way != xfer.RDMA || carrier != xfer.TCP {
		t.Errorf("got %s beside %s", way, carrier)
	}
	b.failed("peer", xfer.RDMA, errors.New("lost"))
	if way := b.way("peer"); way != xfer.TCP {
		t.Errorf("after a failure: %s", way)
	}
}
