package netpath

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func running(t *testing.T, socket net.Conn) *conn {
	c := newConn(t.Context(), socket)
	go c.run()
	return c
}

// faultyPipe carries a limited number of bytes each way, swallows a few more, and then calls cut.
func faultyPipe(limit int64, cut func()) (net.Conn, net.Conn) {
	a, innerA := net.Pipe()
	b, innerB := net.Pipe()
	cut = sync.OnceFunc(cut)
	relay := func(to, from net.Conn) {
		if _, err := io.CopyN(to, from, limit); err == nil {
			from.Read(make([]byte, 5000))
			cut()
		}
	}
	go relay(innerA, innerB)
	go relay(innerB, innerA)
	return a, b
}

func TestNoChangeOfSocketsLosesOrRepeatsAByte(t *testing.T) {
	for seed := range uint64(4) {
		synctest.Test(t, func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			cut := make(chan struct{}, 1)
			pipe := func() (net.Conn, net.Conn) {
				return faultyPipe(random.Int64N(4<<20>>random.IntN(20)), func() { cut <- struct{}{} })
			}
			first, second := pipe()
			a, b := running(t, first), running(t, second)
			var readers sync.WaitGroup
			for i, ends := range [][2]*conn{{a, b}, {b, a}} {
				source := rand.NewChaCha8([32]byte{byte(seed), byte(i)})
				data := make([]byte, window+3<<20>>i)
				source.Read(data)
				go func() {
					for rest, sizes := data, rand.New(source); len(rest) > 0; {
						n, err := ends[0].Write(rest[:min(len(rest), sizes.IntN(2<<20>>sizes.IntN(20)))])
						if err != nil {
							return
						}
						rest = rest[n:]
					}
				}()
				readers.Go(func() {
					got := make([]byte, len(data))
					if n, err := io.ReadFull(ends[1], got); !bytes.Equal(got, data) {
						t.Errorf("seed %d: the data differs; read %d bytes: %v", seed, n, err)
					}
					go io.Copy(io.Discard, ends[1])
				})
			}
			done := make(chan struct{})
			go func() {
				readers.Wait()
				close(done)
			}()
			for moves := 0; ; moves++ {
				select {
				case <-cut:
					first, second = pipe()
					a.attach(first)
					b.attach(second)
				case <-done:
					if moves < 10 {
						t.Errorf("seed %d has only %d moves", seed, moves)
					}
					return
				}
			}
		})
	}
}

func TestAConnectionWithoutASocketIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		socket, peer := net.Pipe()
		peer.Close()
		c, began := running(t, socket), time.Now()
		c.SetDeadline(began.Add(time.Second))
		if n, err := c.Write(make([]byte, 2*window)); n != window || !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("it kept %d bytes: %v", n, err)
		}
		if _, err := c.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("a late read: %v", err)
		}
		c.SetDeadline(time.Time{})
		if _, err := c.Read(make([]byte, 1)); err == nil || time.Since(began) != detachedTimeout {
			t.Errorf("it ended after %v: %v", time.Since(began), err)
		}
	})
}

func FuzzFrames(f *testing.F) {
	for _, h := range []header{{size: 3}, {offset: 1, size: 3}, {ack: 1}, {size: 1 << 31}} {
		wire := make([]byte, headerBytes+3)
		h.put(wire)
		f.Add(bytes.Repeat(wire, 2))
	}
	f.Fuzz(func(t *testing.T, wire []byte) {
		synctest.Test(t, func(t *testing.T) {
			socket, peer := net.Pipe()
			go func() {
				peer.Write(wire)
				peer.Close()
			}()
			c := running(t, socket)
			got, _ := io.ReadAll(c)
			if len(got) > max(0, len(wire)-headerBytes) || c.received != uint64(len(got)) || c.acked > 0 {
				t.Errorf("%d bytes gave %d, counted as %d, with %d acknowledged", len(wire), len(got), c.received, c.acked)
			}
		})
	})
}
