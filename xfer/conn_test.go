package xfer

import (
	"errors"
	"io"
	"net"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/yamux"

	"tandem/internal/bubble"
)

// emptyPools drops the content of every sync.Pool, which takes two collections. yamux keeps timers
// in a global one, and a timer must not enter or leave a bubble.
func emptyPools() {
	runtime.GC()
	runtime.GC()
}

// TestGoodbyeToAPeerThatDoesNotRead: its machine takes the bytes, but the control stream's window
// fills up. Closing must not wait for that, because gossip's events wait for the close.
func TestGoodbyeToAPeerThatDoesNotRead(t *testing.T) {
	const window = 256 << 10 // yamux's initial one
	for name, written := range map[string]int{"the window is full": window, "a write is stalled": window + 1} {
		t.Run(name, func(t *testing.T) {
			emptyPools()
			defer emptyPools()
			bubble.Test(t, func(t *testing.T) {
				here, there := net.Pipe()
				go func() { _, _ = io.Copy(io.Discard, there) }()
				w := &wire{Conn: here, tcp: &records{Conn: here}}
				mux, err := yamux.Client(w, yamuxConfig(controlLane))
				if err != nil {
					t.Fatal(err)
				}
				sess := &tcpSession{mux: mux, wire: w, client: true}
				control, err := sess.open(t.Context())
				if err != nil {
					t.Fatal(err)
				}
				l := &Link{cfg: Config{Timings: Timings{}.withDefaults()}, ctx: t.Context()}
				c := newConn(l, nodeID(2), TCP, controlLane, sess, control, true, hello{Idle: time.Hour})
				pong := frame{Type: framePong}
				size := len(appendFrame(nil, pong))
				if _, err := control.Write(make([]byte, written-size)); err != nil {
					t.Fatal(err)
				}
				go func() { _ = c.write(pong) }()
				synctest.Wait()

				start := time.Now()
				c.fail(errors.New("it was dropped"), &frame{Type: frameBye})
				if took := time.Since(start); took != byeTimeout || !mux.IsClosed() {
					t.Errorf("closed: %t after %v, want true after %v", mux.IsClosed(), took, byeTimeout)
				}
			})
		})
	}
}
