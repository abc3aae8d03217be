package mesh

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"tandem/cluster/member"
	"tandem/node/internal/config"
	"tandem/node/internal/proc"
	"tandem/xfer"
)

// TestPageOf: what others are told to open needs no name service.
func TestPageOf(t *testing.T) {
	for _, tt := range []struct{ listens, peer, want string }{
		{"[::]:9494", "10.0.0.5:9496", "http://10.0.0.5:9494"},
		{"0.0.0.0:80", "[fd00::5]:9496", "http://[fd00::5]:80"},
		{"10.0.0.7:9494", "10.0.0.5:9496", "http://10.0.0.7:9494"},
		{"127.0.0.1:9494", "10.0.0.5:9496", ""},
	} {
		if got := WebURL(member.Member{API: advertisedURL(tt.listens), Peer: []string{tt.peer}}); got != tt.want {
			t.Errorf("%s, known as %s: %q, want %q", tt.listens, tt.peer, got, tt.want)
		}
	}
}

func TestRemappedAPIPort(t *testing.T) {
	c := config.Config{AdvertisePorts: []string{"listen=19494"}}
	for bound, want := range map[string]string{"[::]:9494": "http://10.0.0.5:19494", "172.17.0.2:9494": "http://10.0.0.5:19494", "127.0.0.1:9494": ""} {
		if got := WebURL(member.Member{API: advertisedURL(remapped(c, "listen", bound)), Peer: []string{"10.0.0.5:19496"}}); got != want {
			t.Errorf("bound to %s: %q, want %q", bound, got, want)
		}
	}
}

func TestLinkProblem(t *testing.T) {
	now := time.Now()
	long := now.Add(-unreachableAfter)
	closed := &xfer.UnreachableError{Errs: []error{fmt.Errorf("tcp: %w", syscall.ECONNREFUSED)}}
	for name, tt := range map[string]struct {
		state member.State
		since time.Time
		link  xfer.PeerStatus
		want  string
	}{
		"connected":     {member.Alive, long, xfer.PeerStatus{Transport: xfer.QUIC}, ""},
		"just crashed":  {member.Alive, long, xfer.PeerStatus{Unreachable: closed, UnreachableSince: now}, ""},
		"just returned": {member.Alive, now, xfer.PeerStatus{Unreachable: closed, UnreachableSince: long}, ""},
		"failed":        {member.Failed, long, xfer.PeerStatus{Unreachable: closed, UnreachableSince: long}, ""},
		"closed":        {member.Alive, long, xfer.PeerStatus{Unreachable: closed, UnreachableSince: long}, "of nas, 10.0.0.5:9496, cannot be reached from this node (connection refused), so it gets no requests"},
		"another node":  {member.Alive, long, xfer.PeerStatus{Unreachable: &xfer.RefusedError{Text: "there is node b"}, UnreachableSince: long}, "(there is node b)"},
		"one way":       {member.Alive, long, xfer.PeerStatus{Transport: xfer.QUIC, Unreachable: &xfer.UnreachableError{}, UnreachableSince: long}, "(no response), so no KV"},
	} {
		got := linkProblem(member.Member{Name: "nas", Peer: []string{"10.0.0.5:9496"}, State: tt.state, Since: tt.since}, tt.link, now)
		if (got == "") != (tt.want == "") || !strings.Contains(got, tt.want) {
			t.Errorf("%s: %q, want %q", name, got, tt.want)
		}
	}
}

func TestTakenDefaultPortIsRecognized(t *testing.T) {
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	addr := taken.Addr().String()
	_, err = net.Listen("tcp", addr)
	ms := &Mesh{env: &proc.Env{}}
	if err = ms.orPortsTaken("--peer", addr, addr, err); !errors.As(err, new(*PortsTakenError)) {
		t.Errorf("got %v", err)
	}
}
