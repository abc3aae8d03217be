package xfer

import "testing"

func TestUpgradeToAForgottenPeerConnectsNothing(t *testing.T) {
	l := startLink(t, 1, &addressBook{}, func(*Config) {})
	l.upgrade(&peer{id: nodeID(2)})
	if peers := l.Peers(); len(peers) > 0 {
		t.Errorf("peers: %+v", peers)
	}
}
