package models

import "testing"

// Whichever way the owner asks for a name, its file is no longer the cluster's to delete.
func TestOnlyReplicasAreDeleted(t *testing.T) {
	source := peerStore(t)
	files := map[string]string{"m.gguf": put(t, source, tiny())}
	if _, err := source.Create("m:1", "", files); err != nil {
		t.Fatal(err)
	}
	sources := []PeerSource{storeNode{"box", source}}
	copyTo := func(s *Store, replica bool) error {
		_, err := s.CopyFromPeers(t.Context(), PeerModel{Name: "m:1", Digest: sum(tiny()), Size: int64(len(tiny())), Kind: KindChat, Replica: replica}, sources, nil)
		return err
	}
	for name, owner := range map[string]func(*Store) error{
		"nobody":  func(*Store) error { return nil },
		"keep":    func(s *Store) error { return s.Keep("m:1") },
		"copy":    func(s *Store) error { return copyTo(s, false) },
		"create":  func(s *Store) error { _, err := s.Create("m:1", "", files); return err },
		"derived": func(s *Store) error { return s.Copy("m:1", "mine") },
	} {
		s := peerStore(t)
		for _, step := range []error{copyTo(s, true), owner(s), copyTo(s, true)} {
			if step != nil {
				t.Fatalf("%s: %v", name, step)
			}
		}
		want := name == "nobody" || name == "derived"
		if m, err := s.Resolve("m:1"); err != nil || m.Replica != want {
			t.Errorf("%s: replica %v, %v", name, m.Replica, err)
		}
		if deleted, err := s.DeleteReplica("m:1"); deleted != want || err != nil {
			t.Errorf("%s: deleted %v, %v", name, deleted, err)
		}
		if _, _, err := s.EmptyTrash(""); err != nil {
			t.Fatal(err)
		}
		if got := s.HasBlob("sha256:" + sum(tiny())); got != (name != "nobody") {
			t.Errorf("%s: the file is there: %v", name, got)
		}
	}
	other := PeerModel{Name: "m:1", Digest: sum([]byte("other")), Size: 1000, Kind: KindChat, Origin: "upload", Replica: true}
	if _, err := source.CopyFromPeers(t.Context(), other, nil, nil); err == nil || err.Error() != "another model is called m:1 on this node" {
		t.Errorf("a replica over the owner's model: %v", err)
	}
}
