package demo

import (
	"io"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestStreamsShareTheRateOfEachDirection(t *testing.T) {
	for _, slowSends := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			const streams = 3
			link, began := new(slowNetwork), time.Now()
			var all sync.WaitGroup
			for range streams {
				sender, receiver := net.Pipe()
				if slowSends {
					sender = &slowConn{sender, link}
				} else {
					receiver = &slowConn{receiver, link}
				}
				all.Go(func() {
					defer sender.Close()
					if n, err := sender.Write(make([]byte, slowRate)); n != slowRate || err != nil {
						t.Errorf("wrote %d bytes: %v", n, err)
					}
				})
				all.Go(func() {
					if n, err := io.Copy(io.Discard, receiver); n != slowRate || err != nil {
						t.Errorf("read %d bytes: %v", n, err)
					}
				})
			}
			all.Wait()
			if took := time.Since(began); took != streams*time.Second {
				t.Errorf("the slow side sends: %v; it took %v", slowSends, took)
			}
		})
	}
}

func TestAFloodOfDatagramsIsCutToTheRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 5000
		var d direction
		passed := 0
		for range 1000 {
			time.Sleep(time.Millisecond)
			if d.admit(size) {
				passed += size
			}
		}
		if passed < slowRate || passed > slowRate*1.1 {
			t.Errorf("%d bytes passed in a second", passed)
		}
		d.take(slowRate)
		if !d.admit(urgentBytes) {
			t.Error("gossip was dropped")
		}
	})
}
