package mux

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/yamux"
)

const (
	backlog      = 8
	writeTimeout = 5 * time.Minute
)

// plain is a Conn without encryption.
type plain struct {
	net.Conn
	in *bufio.Reader
}

func (c plain) ReadBuffered(p []byte) (int, error) {
	return c.in.Read(p[:min(len(p), c.in.Buffered())])
}

func (c plain) Await(int) error {
	_, err := c.in.Peek(1)
	return err
}

func (c plain) WriteFrame(header, body []byte) error {
	_, err := c.Write(slices.Concat(header, body))
	return err
}

func start(t *testing.T, conn net.Conn, client bool, window int) *Session {
	s := New(plain{conn, bufio.NewReaderSize(conn, 9999)}, Config{Client: client, Window: window, Backlog: backlog, WriteTimeout: writeTimeout})
	t.Cleanup(s.Close)
	return s
}

func pair(t *testing.T) (client, server *Session) {
	a, b := net.Pipe()
	return start(t, a, true, InitialWindow), start(t, b, false, InitialWindow)
}

// scripted returns a server whose client is the test, which writes raw frames.
func scripted(t *testing.T) (*Session, net.Conn) {
	a, b := net.Pipe()
	go io.Copy(io.Discard, a)
	return start(t, b, false, InitialWindow), a
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func syn(id uint32) []byte { return header{kind: typeWindow, flags: flagSYN, stream: id}.append(nil) }

func data(id, length uint32) []byte { return header{stream: id, length: length}.append(nil) }

type duplex interface {
	io.ReadWriter
	Fill([]byte) (int, error)
	CloseWrite() error
}

type releasedStream struct{ *yamux.Stream }

func (s releasedStream) Fill(p []byte) (int, error) { return s.Read(p) }
func (s releasedStream) CloseWrite() error          { return s.Close() }

// streamsOf starts one end with either implementation, and returns how it gets its next stream.
func streamsOf(t *testing.T, implementation string, conn net.Conn, client bool, window int) func() duplex {
	if implementation == "mux" {
		s := start(t, conn, client, window)
		if client {
			return func() duplex { return must(s.Open(t.Context())) }
		}
		return func() duplex { return must(s.Accept()) }
	}
	cfg := &yamux.Config{AcceptBacklog: backlog, KeepAliveInterval: time.Hour, ConnectionWriteTimeout: writeTimeout,
		MaxStreamWindowSize: uint32(window), LogOutput: io.Discard}
	if client {
		s := must(yamux.Client(conn, cfg))
		return func() duplex { return releasedStream{must(s.OpenStream())} }
	}
	s := must(yamux.Server(conn, cfg))
	return func() duplex { return releasedStream{must(s.AcceptStream())} }
}

func randomSize(r *rand.Rand) int { return 1 + r.IntN(1<<r.IntN(21)) }

// carry writes and reads seeded bytes in pieces of random sizes.
func carry(t *testing.T, all *sync.WaitGroup, from, to duplex, seed byte) {
	source := rand.NewChaCha8([32]byte{seed})
	writes, reads := rand.New(source), rand.New(rand.NewPCG(uint64(seed), 0))
	sent := make([]byte, writes.IntN(2<<20))
	source.Read(sent)
	all.Go(func() {
		for rest := sent; len(rest) > 0; {
			rest = rest[must(from.Write(rest[:min(len(rest), randomSize(writes))])):]
		}
		from.CloseWrite()
	})
	all.Go(func() {
		var got []byte
		var err error
		for n, buffer := 0, make([]byte, 1<<20); err == nil; got = append(got, buffer[:n]...) {
			read := to.Read
			if reads.IntN(2) == 0 {
				read = to.Fill
			}
			n, err = read(buffer[:randomSize(reads)])
		}
		if err != io.EOF || !bytes.Equal(got, sent) {
			t.Errorf("seed %d: read %d bytes and then %v, want the %d that were sent and EOF", seed, len(got), err, len(sent))
		}
	})
}

// Releases up to 0.6.0 use hashicorp/yamux.
func TestStreamsArriveUnchanged(t *testing.T) {
	for _, ends := range [][2]string{{"mux", "mux"}, {"mux", "yamux"}, {"yamux", "mux"}} {
		t.Run(ends[0]+" dials "+ends[1], func(t *testing.T) {
			a, b := net.Pipe()
			open, accept := streamsOf(t, ends[0], a, true, 1<<20), streamsOf(t, ends[1], b, false, InitialWindow)
			var all sync.WaitGroup
			for i := range byte(backlog + 2) {
				near, far := open(), accept()
				carry(t, &all, near, far, 2*i)
				carry(t, &all, far, near, 2*i+1)
			}
			all.Wait()
		})
	}
}

func TestStreamsThatEndBeforeAReleaseAcceptsThemLeaveTheBacklog(t *testing.T) {
	a, b := net.Pipe()
	client, accept := start(t, a, true, InitialWindow), streamsOf(t, "yamux", b, false, InitialWindow)
	st := must(client.Open(t.Context()))
	st.CloseWrite()
	client.sendUpdate(st.id, 0, 0) // the pipe takes this only once the FIN has been handled
	accept().CloseWrite()
	must(io.ReadAll(st))
	if n := len(client.unacked); n > 0 {
		t.Errorf("%d streams still count against the backlog", n)
	}
}

func TestADeadlineReturnsTheBufferInTheMiddleOfAFrame(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, peer := scripted(t)
		peer.Write(syn(1))
		st := must(s.Accept())
		buffer := []byte("........")
		go func() {
			synctest.Wait()
			peer.Write(append(data(1, 8), "half"...))
			synctest.Wait()
			if string(buffer) != "half...." {
				t.Errorf("the waiting reader's buffer has %q, want the bytes that have arrived", buffer)
			}
			st.SetReadDeadline(time.Now())
		}()
		if n, err := st.Fill(buffer); n != 4 || err != nil {
			t.Fatalf("Fill = %d, %v; want 4", n, err)
		}
		if _, err := st.Fill(buffer[4:]); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("the next Fill: %v, want a timeout", err)
		}
		peer.Write([]byte("late"))
		peer.Close()
		synctest.Wait()
		if rest, err := io.ReadAll(st); string(buffer) != "half...." || string(rest) != "late" || err != ErrClosed {
			t.Errorf("the buffer has %q, and the stream %q, %v", buffer, rest, err)
		}
	})
}

func TestReadReturnsAFrameAndFillWaitsForMore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := pair(t)
		near, far := must(client.Open(t.Context())), must(server.Accept())
		go func() {
			for range 4 {
				time.Sleep(time.Second)
				near.Write([]byte("ab"))
			}
		}()
		buffer := make([]byte, 6)
		if read, filled := must(far.Read(buffer)), must(far.Fill(buffer)); read != 2 || filled != 6 {
			t.Errorf("Read returned %d bytes and Fill %d, want 2 and 6", read, filled)
		}
	})
}

func TestAnUnreadStreamTakesOneWindowAndBlocksNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := pair(t)
		stalled, unread := must(client.Open(t.Context())), must(server.Accept())
		stalled.SetWriteDeadline(time.Now().Add(time.Second))
		if n, err := stalled.Write(make([]byte, InitialWindow+1)); n != InitialWindow || !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("Write = %d, %v; want a timeout after one window", n, err)
		}
		near, far := must(client.Open(t.Context())), must(server.Accept())
		var all sync.WaitGroup
		carry(t, &all, near, far, 1)
		all.Wait()
		for _, st := range []*Stream{stalled, unread, near, far} {
			st.CloseWrite()
			if _, err := st.Write([]byte{1}); err != io.ErrClosedPipe {
				t.Errorf("a write after CloseWrite: %v", err)
			}
		}
		synctest.Wait()
		if n := len(client.streams) + len(server.streams); n > 0 {
			t.Errorf("%d finished streams are still known", n)
		}
	})
}

func TestOpenWaitsForThePeersBacklog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := pair(t)
		for range backlog {
			must(client.Open(t.Context()))
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := client.Open(ctx); err != context.DeadlineExceeded {
			t.Errorf("Open beyond the backlog: %v", err)
		}
		must(server.Accept())
		must(client.Open(t.Context()))
	})
}

func TestAStuckWriteEndsTheSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conn, _ := net.Pipe()
		s := start(t, conn, true, InitialWindow)
		if _, err := s.Open(t.Context()); err != ErrClosed || !strings.Contains(s.Err().Error(), "took more than 5m") {
			t.Errorf("Open: %v, because %v", err, s.Err())
		}
	})
}

func violations() map[string][]byte {
	var flood []byte
	for i := range uint32(backlog + 1) {
		flood = append(flood, syn(2*i+1)...)
	}
	return map[string][]byte{
		"version 1":              append([]byte{1}, syn(1)[1:]...),
		"type 3":                 header{kind: 3}.append(nil),
		"flags 0x8":              header{flags: flagRST}.append(nil),
		"opened stream 1":        slices.Concat(syn(1), syn(1)),
		"opened stream 2":        syn(2),
		"more than 8 streams":    flood,
		"whose window is 262143": slices.Concat(syn(1), data(1, 1), []byte{0}, data(1, InitialWindow)),
		"sent 4294967295 bytes":  data(7, 1<<32-1),
	}
}

func TestViolationsEndTheSession(t *testing.T) {
	for want, input := range violations() {
		s, peer := scripted(t)
		peer.Write(input)
		peer.Close()
		s.receiver.Wait()
		if !strings.Contains(s.Err().Error(), want) {
			t.Errorf("the session ended with %q, want %q", s.Err(), want)
		}
	}
}

// validExchange answers on the server's stream 2, then opens stream 1, writes on it and closes it.
func validExchange() []byte {
	return slices.Concat(
		header{kind: typeWindow, flags: flagACK, stream: 2, length: 1000}.append(nil), data(2, 2), []byte("ab"),
		syn(1), data(1, 3), []byte("cde"), header{kind: typeWindow, flags: flagFIN, stream: 1}.append(nil))
}

func TestTheValidSeedDeliversItsData(t *testing.T) {
	s, peer := scripted(t)
	defer peer.Close()
	opened := must(s.Open(t.Context()))
	must(peer.Write(validExchange()))
	reply := make([]byte, 2)
	must(opened.Fill(reply))
	if sent := must(io.ReadAll(must(s.Accept()))); string(reply) != "ab" || string(sent) != "cde" || s.Err() != nil {
		t.Errorf("the streams carried %q and %q: %v", reply, sent, s.Err())
	}
}

func FuzzReceive(f *testing.F) {
	f.Add(validExchange())
	for _, input := range violations() {
		f.Add(input)
	}
	f.Fuzz(func(t *testing.T, input []byte) {
		s, peer := scripted(t)
		must(s.Open(t.Context()))
		peer.Write(input)
		peer.Close()
		s.receiver.Wait()
		if len(s.streams) > backlog+1 {
			t.Errorf("the session has %d streams", len(s.streams))
		}
		for _, st := range s.streams {
			if held, _ := io.ReadAll(st); len(held) > min(len(input), InitialWindow) {
				t.Errorf("stream %d holds %d bytes of an input of %d", st.id, len(held), len(input))
			}
		}
	})
}
