package xfer

import (
	"crypto/tls"
	"encoding/binary"
	"errors"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"tandem/internal/mux"
	"tandem/internal/platform"
)

const (
	recordHeaderBytes = 5            // type, version, u16 length
	recordBytesMax    = 16<<10 + 256 // of ciphertext in TLS 1.3

	// The read buffer grows with the traffic, until it holds a frame.
	readBufferMin = 4 << 10
	readBufferMax = mux.BodyMax + recordBytesMax
	// unsentMax bounds a frame together with TLS's own replies, which wait for the next one.
	unsentMax = 2 * mux.BodyMax
)

// errNoInput is a timeout, because crypto/tls can continue reading after one.
var errNoInput = os.ErrDeadlineExceeded

// records is the TCP connection under TLS. crypto/tls would make a system call for each record of
// 16 KiB, which costs as much as the encryption, so records buffers both directions.
type records struct {
	net.Conn
	// batched is set after the handshake. Read and Write then use only the buffers, and never wait
	// for the network: receive and flush do.
	batched bool

	buffer     []byte
	unread     []byte // part of buffer
	filled     bool   // the last read used all of buffer
	recordLeft int    // bytes of the current record that TLS has not read
	lowWater   int    // 0: the default

	mu     sync.Mutex
	unsent []byte
}

// Read stops at the end of a record. crypto/tls would copy any further bytes again, to the start of its buffer.
func (r *records) Read(p []byte) (int, error) {
	for len(r.unread) == 0 || r.recordLeft == 0 && len(r.unread) < recordHeaderBytes {
		if r.batched {
			return 0, errNoInput
		}
		if err := r.receive(); err != nil {
			return 0, err
		}
	}
	if r.recordLeft == 0 {
		r.recordLeft = recordHeaderBytes + int(binary.BigEndian.Uint16(r.unread[3:]))
	}
	n := copy(p, r.unread[:min(r.recordLeft, len(r.unread))])
	r.unread = r.unread[n:]
	r.recordLeft -= n
	return n, nil
}

// receive reads from the network once. At most a part of a record's header is unread.
func (r *records) receive() error {
	if r.buffer == nil || r.filled && len(r.buffer) < readBufferMax {
		r.buffer = make([]byte, min(max(4*len(r.buffer), readBufferMin), readBufferMax))
	}
	kept := copy(r.buffer, r.unread)
	n, err := r.Conn.Read(r.buffer[kept:])
	r.unread = r.buffer[:kept+n]
	r.filled = len(r.unread) == len(r.buffer)
	if n > 0 {
		return nil
	}
	return err
}

// wakeAfter lets receive sleep until that many bytes have arrived, and not wake for each packet.
func (r *records) wakeAfter(bytes int) {
	if socket, ok := r.Conn.(syscall.Conn); ok && bytes != r.lowWater {
		platform.SetLowWater(socket, bytes)
		r.lowWater = bytes
	}
}

func (r *records) Write(p []byte) (int, error) {
	if !r.batched {
		return r.Conn.Write(p)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.unsent)+len(p) > unsentMax {
		return 0, errors.New("the peer has requested too many TLS key updates")
	}
	r.unsent = append(r.unsent, p...)
	return len(p), nil
}

func (r *records) flush() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	_, err := r.Conn.Write(r.unsent)
	r.unsent = r.unsent[:0]
	return err
}

// wire is a TLS connection as a mux.Conn.
type wire struct {
	secured *tls.Conn
	tcp     *records
	last    atomic.Int64 // when bytes last arrived, in Unix nanoseconds
}

// newWire takes over a connection whose handshake is complete.
func newWire(tcp *records, secured *tls.Conn) *wire {
	tcp.batched = true
	w := &wire{secured: secured, tcp: tcp}
	w.last.Store(time.Now().UnixNano())
	return w
}

func (w *wire) ReadBuffered(p []byte) (int, error) {
	n, err := w.secured.Read(p)
	if errors.Is(err, errNoInput) {
		return n, nil
	}
	return n, err
}

func (w *wire) Await(expected int) error {
	// TLS may already hold most of a record of the expected bytes.
	w.tcp.wakeAfter(max(min(expected, mux.BodyMax)-recordBytesMax, 0))
	if err := w.tcp.receive(); err != nil {
		return err
	}
	w.last.Store(time.Now().UnixNano())
	return nil
}

func (w *wire) WriteFrame(header, body []byte) error {
	if _, err := w.secured.Write(header); err != nil {
		return err
	}
	if _, err := w.secured.Write(body); err != nil {
		return err
	}
	return w.tcp.flush()
}

// Close sends no close_notify: that could wait for seconds, and the control stream has said goodbye.
func (w *wire) Close() error { return w.tcp.Close() }
