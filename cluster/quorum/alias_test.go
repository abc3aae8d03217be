package quorum

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"
)

func aliasChanges(t *testing.T, s State, wait time.Duration, models ...string) []Change {
	t.Helper()
	changes, err := s.SetAlias(Alias{Name: "coder", Models: models, Wait: wait})
	if err != nil {
		t.Fatal(err)
	}
	return changes
}

func TestAliases(t *testing.T) {
	m := newMachine()
	concurrent := aliasChanges(t, m.State, 0, "other")
	m = applyChanges(t, m, aliasChanges(t, m.State, 1500*time.Millisecond, "large", "hf.co/a/small:Q8_0"))
	if want := []string{"alias/1 1 1500 coder large hf.co/a/small:Q8_0"}; !slices.Equal(m.State.Pins, want) {
		t.Errorf("stored as %q, want %q", m.State.Pins, want)
	}
	m = applyChanges(t, m, concurrent)
	if all := m.State.Aliases(); len(all) != 1 || len(m.State.PrefixPins())+len(m.State.ModelPins()) > 0 {
		t.Errorf("after concurrent changes: %+v of %q", all, m.State.Pins)
	}
	m = applyChanges(t, m, aliasChanges(t, m.State, time.Second, "new"))
	if a, _ := m.State.Alias("coder"); len(m.State.Pins) != 1 || !slices.Equal(a.Models, []string{"new"}) || a.Wait != time.Second {
		t.Errorf("after a replacement: %q", m.State.Pins)
	}
	if m = applyChanges(t, m, m.State.DeleteAlias("coder")); len(m.State.Pins) > 0 {
		t.Errorf("after the deletion: %q", m.State.Pins)
	}
	for _, models := range [][]string{nil, {"two words"}, {strings.Repeat("x", nameBytesMax)}} {
		_, err := m.State.SetAlias(Alias{Name: "coder", Models: models})
		if _, invalid := errors.AsType[*InvalidError](err); !invalid {
			t.Errorf("models %q: %v", models, err)
		}
	}
}

func TestAMergeKeepsTheAliasOfTheRemainingCluster(t *testing.T) {
	former := State{Pins: []string{"alias/1 8 0 coder old", "alias/1 9 0 coder a b"}}
	items := mergeItems(realm{}, former)
	if len(items) != 1 || items[0].String() != "alias coder for a, b" {
		t.Fatalf("items: %v", items)
	}
	for entry, want := range map[string][2]bool{"alias/1 1 0 chat a b": {false, false}, "alias/1 1 0 coder a b": {true, false}, "alias/1 1 0 coder b a": {false, true}} {
		if present, conflict := items[0].compare(State{Pins: []string{entry}}); [2]bool{present, conflict} != want {
			t.Errorf("beside %q: present %v, conflict %v", entry, present, conflict)
		}
	}
}

func FuzzParseAlias(f *testing.F) {
	f.Add("alias/1 1 1500 coder large small")
	f.Add("alias/1 01 -1 coder  large")
	f.Fuzz(func(t *testing.T, entry string) {
		if a, ok := parseAlias(entry); ok && (a.entry() != entry || len(a.Models) == 0 || a.Wait < 0) {
			t.Errorf("%q parses as %+v", entry, a)
		}
	})
}
