package catalog

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"
	"time"

	"tandem/cluster/member"
	"tandem/node/internal/contract"
)

func own(c *Catalog, cards ...contract.Model) {
	var list []OwnModel
	for _, card := range cards {
		list = append(list, OwnModel{Card: card})
	}
	c.SetOwnModels(list)
}

// deletedPair returns a hub that has ordered the deletion of file("a", 1) on an absent laptop.
func deletedPair(laptopDir string) (hub, laptop *Catalog) {
	hub = open(1, "")
	meet(hub, node(2, member.Alive), file("a", 1))
	hub.SetStatus(node(2, member.Failed))
	hub.DeleteEverywhere("a", "", false)
	return hub, open(2, laptopDir)
}

func TestADeletionSparesAFileThatItsAuthorHasNotSeen(t *testing.T) {
	hub, laptop := deletedPair("")
	tell(hub, laptop)
	if older := file("a", 0); laptop.FateOf(older).Deleted {
		t.Error("an unrelated file of the name is deleted")
	}
}

func TestADeletionCoversTheFilesThatAnUpdateReplaced(t *testing.T) {
	hub, laptop := open(1, ""), open(2, "")
	meet(hub, node(2, member.Alive))
	own(hub, file("a", 1))
	own(hub, file("a", 2))
	hub.DeleteEverywhere("a", "", false)
	tell(hub, laptop)
	if !laptop.FateOf(file("a", 1)).Deleted {
		t.Error("the earlier version stays")
	}
}

func TestALaterPullOverrulesADeletion(t *testing.T) {
	hub, laptop := deletedPair("")
	tell(hub, laptop)
	deleted := hub.Deletions[0].Version
	card := file("a", 1)
	card.Requested = deleted.Add(-time.Second)
	if !laptop.FateOf(card).Deleted {
		t.Error("an earlier pull keeps the file")
	}
	card.Requested = deleted.Add(time.Second)
	if fate := laptop.FateOf(card); fate.Deleted || !fate.Restored.After(deleted) {
		t.Errorf("after a later pull: %+v", fate)
	}
	meet(hub, node(2, member.Alive), card)
	if _, ok := hub.Find("a"); !ok {
		t.Error("the author of the deletion does not find the model")
	}
}

func TestAFastClockDoesNotOverruleADeletion(t *testing.T) {
	hub, laptop := open(1, ""), open(2, "")
	card := file("a", 1)
	card.Requested = hub.o.Now().Add(24 * time.Hour)
	meet(hub, node(2, member.Alive), card)
	hub.DeleteEverywhere("a", "", false)
	tell(hub, laptop)
	if !laptop.FateOf(card).Deleted {
		t.Error("the file stays, although the author knew of its pull")
	}
}

func TestADeletionAppliesOnce(t *testing.T) {
	dir := t.TempDir()
	hub, laptop := deletedPair(dir)
	own(laptop, file("a", 1))
	tell(hub, laptop)
	laptop.MarkApplied(laptop.Unapplied())
	if !laptop.FateOf(file("a", 1)).Deleted {
		t.Fatal("the order counts as applied while the file is there")
	}
	own(laptop)
	laptop.MarkApplied(laptop.Unapplied())
	tell(laptop, hub)

	rolledBack := open(2, "")
	tell(hub, rolledBack)
	for name, c := range map[string]*Catalog{"restarted": open(2, dir), "rolled back": rolledBack} {
		restored := file("a", 1)
		fate := c.FateOf(restored)
		if fate.Deleted || fate.Obsolete || fate.Restored.IsZero() {
			t.Fatalf("%s: the fate of the restored file is %+v", name, fate)
		}
		restored.Modified = fate.Restored
		meet(hub, node(2, member.Alive), restored)
		if _, listed := hub.Find("a"); !listed || c.FateOf(restored) != (Fate{}) {
			t.Errorf("%s: with its new version, the hub lists it: %v; its fate is %+v", name, listed, c.FateOf(restored))
		}
	}
}

func TestAnOrderKeepsItsDigestsThroughAnOlderNode(t *testing.T) {
	hub, laptop := deletedPair("")
	news, _ := hub.News()
	d := news.Deletions[0]
	relayed := News{Records: Records{Deletions: []Deletion{{Name: d.Name, Version: d.Version, Nodes: d.Nodes, Files: d.Files}}}}
	laptop.Merge(relayed)
	if !laptop.FateOf(file("a", 1)).Deleted || laptop.FateOf(file("a", 0)).Deleted {
		t.Error("without digests, the order must concern exactly the version that its author saw")
	}
	laptop.Merge(news)
	laptop.Merge(relayed)
	if len(laptop.Deletions) != 1 || len(laptop.Deletions[0].Digests) != 1 {
		t.Errorf("orders: %+v", laptop.Deletions)
	}
}

func TestADeletionThatTheLastReleaseCarriedOutIsNotRepeated(t *testing.T) {
	dir := t.TempDir()
	old := func(name string) Deletion {
		return Deletion{Name: name, Version: file(name, 2).Modified, Nodes: []member.ID{node(1, "").ID}, Files: []time.Time{file(name, 1).Modified}}
	}
	data, err := json.Marshal(stored{Version: 1, Own: []OwnModel{{Card: file("due", 1)}}, Records: Records{Deletions: []Deletion{old("done"), old("due")}}})
	if err == nil {
		err = os.WriteFile(filepath.Join(dir, fileName), data, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	c := open(1, dir)
	if done, due := c.FateOf(file("done", 1)), c.FateOf(file("due", 1)); done.Deleted || !due.Deleted {
		t.Errorf("carried out: %+v; not yet: %+v", done, due)
	}
	if got := StoredNewest(dir, "done"); !got.Equal(old("done").Version) {
		t.Errorf("a command without a node sees the version %v", got)
	}
}

func TestAWithdrawalLapsesWhenTheFileIsBack(t *testing.T) {
	c, digest := open(1, ""), file("a", 1).Digest
	own(c, file("a", 1))
	d, _ := c.DeleteEverywhere("a", digest, true)
	if !c.Withdrawn("a", digest) || !c.Withdrawn("a", "") || c.Withdrawn("a", "another") || c.Withdrawn("b", "") {
		t.Error("only the deleted file and its name are withdrawn")
	}
	again := file("a", 1)
	again.Modified = d.Version.Add(time.Second)
	own(c, again)
	if c.Withdrawn("a", digest) || c.Withdrawn("a", "") {
		t.Error("a model that was pulled again would lose its assignment")
	}
}

func TestAnOutdatedFileIsServedWhileItsSuccessorIsAway(t *testing.T) {
	hub, laptop := open(1, ""), open(2, "")
	own(hub, file("a", 1))
	own(hub, file("a", 2))
	meet(laptop, node(1, member.Alive), file("a", 2))
	tell(hub, laptop)
	if !laptop.FateOf(file("a", 1)).Obsolete {
		t.Error("the old file is served beside the new one")
	}
	laptop.SetStatus(node(1, member.Failed))
	if fate := laptop.FateOf(file("a", 1)); fate.Obsolete || fate.Replacement == nil {
		t.Errorf("while the hub is away: %+v", fate)
	}
}

func TestAFailedSaveIsRepeated(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "later")
	c := open(1, dir)
	own(c, file("a", 1))
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	c.RetrySave()
	if got := open(1, dir).OwnModels(); len(got) != 1 {
		t.Errorf("stored: %+v", got)
	}
}
