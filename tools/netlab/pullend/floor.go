package main

import (
	"crypto/aes"
	"crypto/cipher"
	"io"
	"log"
	"net"
	"slices"

	"golang.org/x/sync/errgroup"
)

const (
	floorLanes  = 2
	recordBytes = 16 << 10         // the most that a TLS record holds
	batchBytes  = 15 * recordBytes // of one system call; it divides a block
)

// floor moves the blocks over bare TCP, without framing, verification or a copy in user space. With
// encrypt, it adds only TLS's cipher, AES-128-GCM. Key and nonce are zero: it measures, and protects nothing.
type floor struct{ encrypt bool }

func (f floor) hold(host string, payloads [][]byte) (string, error) {
	listener, err := net.Listen("tcp", net.JoinHostPort(host, "0"))
	if err != nil {
		return "", err
	}
	for range floorLanes {
		go func() { // ends with the puller or the process
			if err := f.serve(listener, payloads); err != io.EOF {
				log.Fatal(err)
			}
		}()
	}
	return listener.Addr().String(), nil
}

// serve answers each request, which is the number of a lane, with that lane's blocks.
func (f floor) serve(listener net.Listener, payloads [][]byte) error {
	conn, err := f.wrap(listener.Accept())
	if err != nil {
		return err
	}
	for {
		var lane [1]byte
		if _, err := conn.Read(lane[:]); err != nil {
			return err
		}
		if err := eachBatch(payloads, int(lane[0]), conn.send); err != nil {
			return err
		}
	}
}

func (f floor) connect(_, address string, into [][]byte) (transfer func() error, err error) {
	conns := make([]*floorConn, floorLanes)
	for lane := range conns {
		if conns[lane], err = f.wrap(net.Dial("tcp", address)); err != nil {
			return nil, err
		}
	}
	return func() error {
		var all errgroup.Group
		for lane, conn := range conns {
			all.Go(func() error {
				if _, err := conn.Write([]byte{byte(lane)}); err != nil {
					return err
				}
				return eachBatch(into, lane, conn.receive)
			})
		}
		return all.Wait()
	}, nil
}

func eachBatch(payloads [][]byte, lane int, move func([]byte) error) error {
	for i := lane; i < len(payloads); i += floorLanes {
		for batch := range slices.Chunk(payloads[i], batchBytes) {
			if err := move(batch); err != nil {
				return err
			}
		}
	}
	return nil
}

type floorConn struct {
	net.Conn
	aead   cipher.AEAD // nil: no encryption
	nonce  [12]byte
	sealed []byte // one batch
}

func (f floor) wrap(conn net.Conn, err error) (*floorConn, error) {
	if err != nil || !f.encrypt {
		return &floorConn{Conn: conn}, err
	}
	key, err := aes.NewCipher(make([]byte, 16))
	if err != nil {
		return nil, err
	}
	aead, err := cipher.NewGCM(key)
	if err != nil {
		return nil, err
	}
	return &floorConn{Conn: conn, aead: aead, sealed: make([]byte, batchBytes+batchBytes/recordBytes*aead.Overhead())}, nil
}

func (c *floorConn) send(batch []byte) error {
	out := batch
	if c.aead != nil {
		out = c.sealed[:0]
		for record := range slices.Chunk(batch, recordBytes) {
			out = c.aead.Seal(out, c.nonce[:], record, nil)
		}
	}
	_, err := c.Write(out)
	return err
}

func (c *floorConn) receive(batch []byte) error {
	if c.aead == nil {
		_, err := io.ReadFull(c, batch)
		return err
	}
	if _, err := io.ReadFull(c, c.sealed); err != nil {
		return err
	}
	for record := range slices.Chunk(c.sealed, recordBytes+c.aead.Overhead()) {
		if _, err := c.aead.Open(batch[:0], c.nonce[:], record, nil); err != nil {
			return err
		}
		batch = batch[recordBytes:]
	}
	return nil
}
