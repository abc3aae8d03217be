package xfer

import (
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"
)

// TestGoodbyeToAPeerThatDoesNotRead: its machine takes the bytes, but the control stream's window
// fills up. Closing must not wait for that, because gossip's events wait for the close.
func TestGoodbyeToAPeerThatDoesNotRead(t *testing.T) {
	const window = 256 << 10 // yamux's initial one
	for name, written := range map[string]int{"the window is full": window, "a write is stalled": window + 1} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				here, there := net.Pipe()
				tcp, secured, _ := securePair(t, here, there)
				go func() { _, _ = io.Copy(io.Discard, there) }()
				sess := newTCPSession(tcp, secured, controlLane, true)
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
				if took := time.Since(start); took != byeTimeout || sess.mux.Err() == nil {
					t.Errorf("closed: %t after %v, want true after %v", sess.mux.Err() != nil, took, byeTimeout)
				}
			})
		})
	}
}
