package xfer

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/quic-go/quic-go"
)

// peerProcess in the environment makes the test binary a node that answers until
// its input ends.
const peerProcess = "XFER_TEST_PEER"

func TestMain(m *testing.M) {
	if mode := os.Getenv(peerProcess); mode != "" {
		runPeer(mode)
		return
	}
	os.Exit(m.Run())
}

// runPeer is the main function of another process: node 2 with the real timings.
func runPeer(mode string) {
	tb := &testing.T{} // for the helpers; they do not fail
	book := &addressBook{}
	cfg := Config{Self: nodeID(2), Identity: newTestIdentity(tb, "secret", nodeID(2)), Listen: os.Getenv("XFER_TEST_LISTEN"), Address: book.get,
		Cluster: func() string { return "cluster-a" }, Program: "test", TCPOnly: mode == "tcp", ResetKey: &[32]byte{1},
		Handlers: map[string]Handler{"echo": echoMessages, "pour": pouring, "wait": func(ctx context.Context, s *Stream) error { <-ctx.Done(); return nil }}}
	l, err := Listen(cfg)
	if err != nil {
		fmt.Println("error", err)
		os.Exit(1)
	}
	fmt.Println("listening", l.Addr())
	io.Copy(io.Discard, os.Stdin)
}

// startPeer starts such a process and returns where it listens.
func startPeer(t *testing.T, kind Transport, listen string) (cmd *exec.Cmd, addr string) {
	t.Helper()
	cmd = exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), peerProcess+"="+string(kind), "XFER_TEST_LISTEN="+listen)
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		in.Close()
		cmd.Process.Kill()
		cmd.Wait()
	})
	line, err := bufio.NewReader(out).ReadString('\n')
	addr, ok := strings.CutPrefix(strings.TrimSpace(line), "listening ")
	if !ok {
		t.Fatalf("the peer says %q, %v", line, err)
	}
	return cmd, addr
}

// endingSignals gets SIGSTOP where there is one.
var endingSignals = []os.Signal{os.Kill}

// A peer that is frozen or killed is noticed with the real timings, by streams that wait
// and by streams that write. TestSilenceDeadline checks how soon.
func TestFrozenAndKilledPeers(t *testing.T) {
	if testing.Short() {
		t.Skip("kills processes")
	}
	t.Parallel()
	for _, kind := range []Transport{QUIC, TCP} {
		for _, sig := range endingSignals {
			t.Run(fmt.Sprintf("%s/%v", kind, sig), func(t *testing.T) {
				t.Parallel()
				cmd, addr := startPeer(t, kind, "127.0.0.1:0")
				book := &addressBook{}
				a := startLink(t, 1, book, func(c *Config) { c.TCPOnly, c.Timings = kind == TCP, Timings{} })
				book.set(nodeID(2), addr)
				s, err := a.Open(within(t, patience), nodeID(2), "wait")
				if err != nil {
					t.Fatal(err)
				}
				w, err := a.Open(within(t, patience), nodeID(2), "wait")
				if err != nil {
					t.Fatal(err)
				}
				if _, err := a.Probe(within(t, patience), nodeID(2)); err != nil {
					t.Fatal(err)
				}
				if err := cmd.Process.Signal(sig); err != nil {
					t.Fatal(err)
				}
				wrote := make(chan error, 1)
				go func() {
					_, err := w.Write(make([]byte, 100*StreamBufferMax))
					wrote <- err
				}()
				_, err = s.Read(make([]byte, 1))
				var lost *PeerLostError
				if !errors.As(err, &lost) || lost.Peer != nodeID(2) {
					t.Errorf("read: %v", err)
				}
				if err := <-wrote; !errors.As(err, &lost) {
					t.Errorf("write: %v", err)
				}
				if _, idle := errors.AsType[*quic.IdleTimeoutError](err); idle || sig != os.Kill {
					wantSilence(t, err)
				}
			})
		}
	}
}

// That a program has ended is learned from its host, long before its silence says so: by
// streams that are open, and by who wants to open one.
func TestEndedProgramIsNoticed(t *testing.T) {
	if testing.Short() {
		t.Skip("kills processes")
	}
	cmd, addr := startPeer(t, QUIC, "127.0.0.1:0")
	book := &addressBook{}
	a := startLink(t, 1, book, func(c *Config) { c.Timings = Timings{QUIC: time.Minute, Open: time.Minute} })
	book.set(nodeID(2), addr)
	s := open(t, a, &Link{cfg: Config{Self: nodeID(2)}}, "wait")
	until(t, "TCP is answered", func() bool {
		s.conn.mu.Lock()
		defer s.conn.mu.Unlock()
		return s.conn.door
	})
	cmd.Process.Kill()
	cmd.Wait()
	if _, err := s.Read(make([]byte, 1)); !errors.Is(err, errNobody) {
		t.Errorf("the stream: %v", err)
	}
	if _, err := a.Open(within(t, 20*time.Second), nodeID(2), "wait"); !errors.Is(err, errNobody) {
		t.Errorf("a new one: %v", err)
	}
}

// awaitPort waits until a killed process's sockets are closed. Wine does that after Wait returns.
func awaitPort(t *testing.T, addr string) {
	t.Helper()
	ctx := within(t, patience)
	for {
		udp, err := net.ListenPacket("udp", addr)
		if err == nil {
			udp.Close()
			var tcp net.Listener
			if tcp, err = net.Listen("tcp", addr); err == nil {
				tcp.Close()
				return
			}
		}
		select {
		case <-time.After(10 * time.Millisecond):
		case <-ctx.Done():
			t.Fatal(err)
		}
	}
}

// awaitLull waits until the peer has read all that was sent, and is between two pings. If a process
// is killed while it handles data, Wine's server can keep its TCP connection open.
func awaitLull(t *testing.T, c *conn) {
	t.Helper()
	if _, err := c.probe(within(t, patience)); err != nil {
		t.Fatal(err)
	}
	until(t, "the peer is idle", func() bool { return time.Since(c.sess.heard()) > c.keepAlive/4 })
}

// A peer that was killed and started again at the same address is noticed with the
// first packet, as it says that it does not know the connection.
func TestKilledAndStartedAgain(t *testing.T) {
	if testing.Short() {
		t.Skip("kills processes")
	}
	for _, kind := range []Transport{QUIC, TCP} {
		t.Run(string(kind), func(t *testing.T) {
			cmd, addr := startPeer(t, kind, "127.0.0.1:0")
			book := &addressBook{}
			a := startLink(t, 1, book, func(c *Config) {
				c.TCPOnly, c.Timings = kind == TCP, Timings{QUIC: patience, TCP: patience, Open: patience}
			})
			book.set(nodeID(2), addr)
			mustCall(t, a, nodeID(2))
			s := open(t, a, &Link{cfg: Config{Self: nodeID(2)}}, "wait")
			if kind == TCP {
				awaitLull(t, s.conn)
			}
			cmd.Process.Kill()
			cmd.Wait()
			awaitPort(t, addr)
			startPeer(t, kind, addr)
			start := time.Now()
			_, err := s.Read(make([]byte, 1))
			var lost *PeerLostError
			if !errors.As(err, &lost) {
				t.Errorf("%v", err)
			}
			took := time.Since(start)
			if err != nil && strings.Contains(err.Error(), "silent") {
				t.Errorf("it was noticed by its silence: %v", err)
			}
			mustCall(t, a, nodeID(2))
			t.Logf("noticed after %v (%v), answered again after %v", took.Round(time.Millisecond), err, time.Since(start).Round(time.Millisecond))
		})
	}
}
