package xfer

import (
	"bytes"
	"crypto/tls"
	"io"
	"math/rand/v2"
	"net"
	"testing"
	"time"

	"tandem/internal/mux"
)

// securePair runs the TLS handshake on both ends of a connection.
func securePair(t *testing.T, near, far net.Conn) (tcp *records, client, server *tls.Conn) {
	t.Helper()
	tcp = &records{Conn: near}
	client = tls.Client(tcp, withALPN(newTestIdentity(t, "secret", nodeID(1)).ClientTLS(nodeID(2))))
	server = tls.Server(far, withALPN(newTestIdentity(t, "secret", nodeID(2)).ServerTLS()))
	done := make(chan error, 1)
	go func() { done <- server.Handshake() }()
	if err := client.Handshake(); err != nil {
		t.Fatal(err)
	}
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	return tcp, client, server
}

// fragmenting cuts what it writes at random places, inside the headers of records too.
type fragmenting struct {
	net.Conn
	random *rand.Rand
}

func (c fragmenting) Write(p []byte) (written int, err error) {
	for n := 0; written < len(p) && err == nil; written += n {
		size := 1 + c.random.IntN(1<<c.random.IntN(16))
		n, err = c.Conn.Write(p[written:min(len(p), written+size)])
	}
	return written, err
}

func socketPair(t *testing.T) (near, far net.Conn) {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	if near, err = net.Dial("tcp", listener.Addr().String()); err != nil {
		t.Fatal(err)
	}
	if far, err = listener.Accept(); err != nil {
		t.Fatal(err)
	}
	return near, far
}

// Nothing follows a frame until it was read, so a low-water mark that is too high would hang.
func TestWireReadsFramesHoweverTheyAreCut(t *testing.T) {
	pipe := func(*testing.T) (net.Conn, net.Conn) { return net.Pipe() }
	for name, connect := range map[string]func(*testing.T) (net.Conn, net.Conn){"pipe": pipe, "socket": socketPair} {
		t.Run(name, func(t *testing.T) {
			near, far := connect(t)
			defer near.Close()
			defer far.Close()
			tcp, client, server := securePair(t, near, fragmenting{far, rand.New(rand.NewPCG(1, 2))})
			w := newWire(tcp, client)
			source := rand.NewChaCha8([32]byte{})
			sizes := rand.New(source)
			for i := range 200 {
				sent := make([]byte, 1+sizes.IntN(mux.BodyMax>>sizes.IntN(8)))
				source.Read(sent)
				go server.Write(sent)
				near.SetReadDeadline(time.Now().Add(patience))
				if got, err := readWire(w, len(sent)); err != nil || !bytes.Equal(got, sent) {
					t.Fatalf("frame %d of %d bytes did not arrive unchanged: %v", i, len(sent), err)
				}
			}
			go far.Close()
			if _, err := readWire(w, mux.BodyMax); err != io.EOF {
				t.Errorf("after the peer has closed: %v, want EOF", err)
			}
		})
	}
}

func readWire(w *wire, size int) (got []byte, err error) {
	got = make([]byte, size)
	for n, rest := 0, got; len(rest) > 0 && err == nil; rest = rest[n:] {
		if n, err = w.ReadBuffered(rest); n == 0 && err == nil {
			err = w.Await(len(rest))
		}
	}
	return got, err
}
