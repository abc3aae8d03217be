package quorum

import (
	"slices"
	"testing"
)

func TestAPIKeysInTheState(t *testing.T) {
	const record = "ci:infer 0123 abcd"
	s := newMachine().State
	s.change(Change{Pin: "a-prefix"})
	s.change(AddAPIKey(record))
	if !slices.Equal(s.APIKeys(), []string{record}) || !slices.Equal(s.PrefixPins(), []string{"a-prefix"}) {
		t.Errorf("keys %q, prefixes %q", s.APIKeys(), s.PrefixPins())
	}
	if got := (mergeItem{Change: AddAPIKey(record)}).String(); got != "API key ci" {
		t.Errorf("a merge logs %q", got)
	}
	s.change(DeleteAPIKey(record, "0123"))
	if len(s.APIKeys()) > 0 || !slices.Equal(s.Revocations, []string{"0123"}) {
		t.Errorf("after deletion: keys %q, revocations %q", s.APIKeys(), s.Revocations)
	}
}

func TestMarkedRevocations(t *testing.T) {
	r := Revocation{Key: "app", ID: "ID"}
	s := newMachine().State
	s.change(r.Commit())
	s.change(Change{Revoke: "older"})
	if !slices.Equal(s.MarkedRevocations(), []Revocation{r}) || !slices.Equal(s.UnmarkedRevocations(), []string{"older"}) || len(s.APIKeys())+len(s.PrefixPins()) > 0 {
		t.Errorf("%+v", s)
	}
	if items := mergeItems(realm{}, s); len(items) != 1 || items[0].Change.Revoke != "older" {
		t.Errorf("a merge would carry over %v", items)
	}
	s.change(Change{Unrevoke: "app"})
	if s.Revokes("app") || len(s.MarkedRevocations()) != 1 {
		t.Errorf("an unrevoke must leave the mark: %+v", s)
	}
}

func TestMergeSkipsADeletedKey(t *testing.T) {
	const record = "ci:infer 0123 abcd"
	s := newMachine().State
	s.change(DeleteAPIKey(record, APIKeyFingerprint(record)))
	if settled, _ := (mergeItem{Change: AddAPIKey(record)}).compare(s); !settled {
		t.Error("a merge would add the key again, or report it as dropped")
	}
}
