package kvtransfer

import (
	"testing"

	"tandem/cluster/member"
	"tandem/xfer"
	"tandem/xfer/shm"
)

// TestSharedMemoryIsMeasuredAgain: a first figure from a busy moment must not rule it out for ever.
func TestSharedMemoryIsMeasuredAgain(t *testing.T) {
	listener, err := shm.Listen()
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	accepted := make(chan *shm.Window, 1)
	token := listener.Expect(func(w *shm.Window) { accepted <- w })
	reader, err := shm.Offer(t.Context(), listener.Name(), token, windowBytes)
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	writer := <-accepted
	defer writer.Close()

	tr := &Transfers{bulk: newBulkWays(nil)}
	tr.memory = &kvMemory{transfers: tr}
	tr.memory.mu.from = map[member.ID]*shm.Window{"n2": reader}
	tr.bulk.measured("n2", xfer.TCP, 2, true)
	tr.bulk.opened("n2", xfer.Shared, 1)
	want := func(kind probeKind, transport xfer.Transport) {
		t.Helper()
		tr.probeMemory(t.Context(), "n2", kind)
		if got := tr.bulk.way("n2"); got != transport {
			t.Errorf("after a round of kind %d: %s, want %s", kind, got, transport)
		}
	}
	want(probeDoubts, xfer.TCP)
	want(probeSecond, xfer.Shared)
	writer.Close()
	<-reader.Lost()
	want(probeSecond, xfer.TCP)
}
