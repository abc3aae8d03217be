package main

import (
	"context"
	"crypto/tls"
	"net"
	"slices"
	"time"

	"tandem/cluster/identity"
	"tandem/cluster/member"
	"tandem/kvstore/block"
	"tandem/xfer"
)

const (
	holderID member.ID = "00000000000000000000000000000001"
	pullerID member.ID = "00000000000000000000000000000002"
)

// kvPull is a node's pull over TCP, with its encryption and verification.
type kvPull struct {
	listen func(xfer.Config) (*xfer.Link, error)
}

func (k kvPull) hold(host string, payloads [][]byte) (string, error) {
	link, err := k.start(holderID, host, nil)
	if err != nil {
		return "", err
	}
	held := holder{}
	for i, payload := range payloads {
		h := block.Header{ID: blockID(i), Fingerprint: block.Fingerprint{1}, Start: i * blockTokens, Count: blockTokens,
			Tokens: make([]block.Token, blockTokens), PayloadBytes: len(payload)}
		h.Digest = h.Sum(payload)
		held[h.ID] = &slot{header: h, payload: payload}
	}
	link.Handle(xfer.ServicePull, xfer.ServePull(held, nil, func(int, int64) {}))
	return link.Addr(), nil
}

func (k kvPull) connect(host, address string, into [][]byte) (func() error, error) {
	link, err := k.start(pullerID, host, []string{address})
	if err != nil {
		return nil, err
	}
	open := func(ctx context.Context, lane int) (*xfer.Stream, error) {
		return link.OpenBulk(ctx, holderID, xfer.ServicePull, xfer.TCP, lane)
	}
	row := block.Row{Type: block.F16, Values: rowValues}
	shape := block.Shape{Layers: slices.Repeat([]block.Layer{{K: row, V: row}}, layers)}
	slots := sink{}
	pull := xfer.Pull{Sink: slots, From: []xfer.Source{{Blocks: len(into), Lanes: xfer.BulkLanes(xfer.TCP), Open: open}}}
	for i, payload := range into {
		slots[blockID(i)] = &slot{shape: shape, payload: payload}
		pull.IDs = append(pull.IDs, blockID(i))
	}
	return func() error {
		_, err := pull.Run(context.Background())
		return err
	}, nil
}

func (k kvPull) start(self member.ID, host string, peer []string) (*xfer.Link, error) {
	keys, err := identity.New("the secret of the transfer benchmark", self)
	if err != nil {
		return nil, err
	}
	return k.listen(xfer.Config{Self: self, Identity: certificates{keys}, Listen: net.JoinHostPort(host, "0"),
		Address: func(member.ID) []string { return peer }, Cluster: keys.ClusterKeyID, Program: "pullend"})
}

type certificates struct{ *identity.Identity }

func (certificates) PeerID(s tls.ConnectionState) (member.ID, error) { return identity.PeerID(s) }

func blockID(i int) block.ID { return block.ID{1, byte(i)} }

type holder map[block.ID]*slot

func (h holder) Take(_ context.Context, _ time.Time, id block.ID) (xfer.HeldBlock, error) {
	return h[id], nil
}

type sink map[block.ID]*slot

func (s sink) Room(h block.Header) (xfer.Room, error) {
	s[h.ID].header = h
	return s[h.ID], nil
}

func (sink) Take(xfer.Room) error { return nil }

// slot is the memory of one block. It is reused, like that of a node's arena.
type slot struct {
	shape   block.Shape
	header  block.Header
	payload []byte
}

func (s *slot) Header() block.Header { return s.header }
func (s *slot) Payload() []byte      { return s.payload }
func (s *slot) Bytes() []byte        { return s.payload }
func (s *slot) Verify() error        { return s.header.Check(s.shape, s.payload) }
func (s *slot) Release()             {}
func (s *slot) Drop()                {}
func (s *slot) Lose()                {}
