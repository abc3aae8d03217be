package mesh

import (
	"testing"

	"tandem/cluster/member"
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
