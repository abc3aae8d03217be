package catalog

import (
	"slices"
	"testing"
	"time"

	"tandem/cluster/member"
)

func TestARemovalHoldsForEveryVersionOfAName(t *testing.T) {
	for _, storedBy := range []string{"0.7.0", "this release"} {
		dir := t.TempDir()
		laptop := open(1, dir)
		meet(laptop, node(2, member.Alive), file("a", 1), file("b", 7))
		laptop.MarkRemoved(file("a", 1), true)
		if storedBy == "0.7.0" {
			laptop.DeclinedNames = nil
			laptop.Save()
		}

		laptop = open(1, dir)
		updated := file("a", 2)
		meet(laptop, node(2, member.Alive), updated, file("b", 7))
		if !laptop.IsRemoved("A:latest", updated.Digest) || laptop.IsRemoved("b", file("b", 7).Digest) {
			t.Errorf("%s: the removed names are %v", storedBy, laptop.DeclinedNames)
		}
		if want := []string{file("a", 1).Digest, updated.Digest}; !slices.Equal(laptop.Removed(), want) {
			t.Errorf("%s: the planner hears of %v, want %v", storedBy, laptop.Removed(), want)
		}
	}
}

func TestOnlyTheOwnersPullEndsARemoval(t *testing.T) {
	c := open(1, "")
	card := file("a", 1)
	c.MarkRemoved(card, true)
	if own(c, card); !c.IsRemoved(card.Name, "") {
		t.Error("a list from before the deletion has ended the removal")
	}
	card.Requested = epoch.Add(time.Hour)
	replica := card
	replica.Source = SourceReplica
	if own(c, replica); !c.IsRemoved(card.Name, "") {
		t.Error("a replica has ended the removal")
	}
	if own(c, card); c.IsRemoved(card.Name, card.Digest) {
		t.Error("the removal outlasts a pull")
	}
}
