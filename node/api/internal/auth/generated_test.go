package auth

import "testing"

func TestTheGeneratedKeyMatchesItsShownName(t *testing.T) {
	known := []Caller{{Name: GeneratedName}}
	if m := matchName("generated", known); m.ID != GeneratedName {
		t.Errorf("%+v", m)
	}
	if m := matchName("generated", append(known, Caller{Name: "generated"})); m.ID != "generated" || len(m.Keys) != 1 {
		t.Errorf("an owner's key of that name comes first: %+v", m)
	}
}
