package xfer

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"sync"
	"testing"
	"time"

	"tandem/internal/platform"
	"tandem/internal/sockets"
)

var anyLoopbackPort = &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)}

// relay stands between nodes, on one UDP and one TCP port of the same number.
type relay struct {
	network sockets.Network
	to      netip.AddrPort
	udp     net.PacketConn
	tcp     net.Listener
	wg      sync.WaitGroup

	mu       sync.Mutex
	closed   bool
	flows    map[string]net.PacketConn // by client: the socket towards the server
	conns    map[net.Conn]bool
	dropOver int // UDP payloads longer than this are dropped; 0: none
	cutUDP   bool
	cutTCP   bool    // open connections are silent, new ones are closed
	largest  int     // UDP payload that passed
	rate     float64 // bytes/s of each transport and direction; 0: as fast as it can
}

func startRelay(t *testing.T, to string) *relay {
	t.Helper()
	r := &relay{network: sockets.OrSystem(virtualNetwork), to: netip.MustParseAddrPort(to), flows: map[string]net.PacketConn{}, conns: map[net.Conn]bool{}}
	for {
		var err error
		if r.udp, err = r.network.ListenUDP("udp", anyLoopbackPort); err != nil {
			t.Fatal(err)
		}
		if r.tcp, err = sockets.Listen(r.network, r.udp.LocalAddr().String()); err == nil {
			break
		}
		r.udp.Close()
	}
	r.wg.Go(r.fromClients)
	r.wg.Go(r.acceptTCP)
	t.Cleanup(r.close)
	return r
}

func (r *relay) addr() string { return r.udp.LocalAddr().String() }

func (r *relay) set(change func(*relay)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	change(r)
}

// passes tells whether a packet of n bytes goes through.
func (r *relay) passes(n int) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	ok := !r.cutUDP && (r.dropOver == 0 || n <= r.dropOver)
	if ok {
		r.largest = max(r.largest, n)
	}
	return ok
}

// pace is the time that the bytes of one direction take.
type pace struct{ busy time.Time }

func (p *pace) wait(r *relay, n int) {
	r.mu.Lock()
	rate := r.rate
	r.mu.Unlock()
	if rate == 0 {
		return
	}
	now := time.Now()
	if p.busy.Before(now) {
		p.busy = now
	}
	p.busy = p.busy.Add(time.Duration(float64(n) / rate * 1e9))
	if ahead := p.busy.Sub(now); ahead > time.Millisecond {
		<-time.After(ahead)
	}
}

func (r *relay) fromClients() {
	var pace pace
	buf := make([]byte, 1<<16)
	for {
		n, client, err := r.udp.ReadFrom(buf)
		if err != nil {
			return
		}
		if flow := r.flow(client); flow != nil && r.passes(n) {
			pace.wait(r, n)
			flow.WriteTo(buf[:n], net.UDPAddrFromAddrPort(r.to))
		}
	}
}

func (r *relay) flow(client net.Addr) net.PacketConn {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		return nil
	}
	flow := r.flows[client.String()]
	if flow != nil {
		return flow
	}
	flow, err := r.network.ListenUDP("udp", anyLoopbackPort)
	if err != nil {
		return nil
	}
	r.flows[client.String()] = flow
	r.wg.Go(func() {
		var pace pace
		buf := make([]byte, 1<<16)
		for {
			n, _, err := flow.ReadFrom(buf)
			if errors.Is(err, platform.ErrRefused) { // the link is closed; its last words may wait behind that
				continue
			}
			if err != nil {
				return
			}
			if r.passes(n) {
				pace.wait(r, n)
				r.udp.WriteTo(buf[:n], client)
			}
		}
	})
	return flow
}

// rebind gives every flow a new source port, as a NAT does that forgot.
func (r *relay) rebind() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for client, flow := range r.flows {
		flow.Close()
		delete(r.flows, client)
	}
}

func (r *relay) acceptTCP() {
	for {
		client, err := r.tcp.Accept()
		if err != nil {
			return
		}
		server, err := r.network.DialTCP(context.Background(), &net.Dialer{}, r.to.String())
		r.mu.Lock()
		if err != nil || r.cutTCP || r.closed {
			r.mu.Unlock()
			client.Close()
			if server != nil {
				server.Close()
			}
			continue
		}
		r.conns[client], r.conns[server] = true, true
		r.mu.Unlock()
		r.wg.Go(func() { r.pump(client, server) })
		r.wg.Go(func() { r.pump(server, client) })
	}
}

func (r *relay) pump(to, from net.Conn) {
	defer to.Close()
	var pace pace
	buf := make([]byte, 1<<16)
	for {
		n, err := from.Read(buf)
		r.mu.Lock()
		cut := r.cutTCP
		r.mu.Unlock()
		if !cut {
			pace.wait(r, n)
			to.Write(buf[:n])
		}
		if err == io.EOF || err != nil {
			return
		}
	}
}

func (r *relay) close() {
	r.mu.Lock()
	r.closed = true
	for c := range r.conns {
		c.Close()
	}
	for _, f := range r.flows {
		f.Close()
	}
	r.mu.Unlock()
	r.udp.Close()
	r.tcp.Close()
	r.wg.Wait()
}
