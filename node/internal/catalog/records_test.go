package catalog

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"reflect"
	"testing"
	"time"

	"tandem/cluster/member"
	"tandem/node/internal/contract"
	"tandem/node/models"
)

var epoch = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

func node(i int, state member.State) member.Member {
	return member.Member{ID: member.ID(fmt.Sprintf("%032x", i)), Name: fmt.Sprint("n", i), State: state, Started: epoch, Peer: []string{fmt.Sprintf("10.0.0.%d:9496", i)}}
}

func open(i int, dir string) *Catalog {
	return Open(Options{Self: node(i, member.Alive), Dir: dir, Log: slog.New(slog.DiscardHandler), Now: func() time.Time { return epoch },
		Cluster: "home", SameCluster: func(name string) bool { return name == "home" }, Changed: func([]member.ID) {}})
}

func file(name string, version int) contract.Model {
	return contract.Model{Name: name, Digest: fmt.Sprint("sha256:", version), Source: string(models.Own), Modified: epoch.Add(time.Duration(version) * time.Hour)}
}

func meet(c *Catalog, m member.Member, cards ...contract.Model) {
	c.SetStatus(m)
	c.SetCards(m.ID, append([]contract.Model{}, cards...), nil, true)
}

func tell(from, to *Catalog) {
	news, _ := from.News()
	to.Merge(news)
}

func TestTheOrderOfNewsDoesNotMatter(t *testing.T) {
	names := []string{"a", "b"}
	for seed := range uint64(300) {
		r := rand.New(rand.NewPCG(seed, 0))
		var all []News
		for range 1 + r.IntN(8) {
			name, version := names[r.IntN(2)], 1+r.IntN(4)
			update := Update{file(name, version), []string{file(name, r.IntN(version)).Digest}}
			seen := file(name, r.IntN(version))
			deletion := Deletion{Name: name, Version: file(name, version).Modified, Nodes: []member.ID{node(1+r.IntN(2), "").ID}, Files: []time.Time{seen.Modified},
				Digests: []string{seen.Digest}, Applied: []member.ID{node(2+r.IntN(3), "").ID}, Unassign: r.IntN(4) == 0}
			all = append(all, []News{{Records: Records{Updates: []Update{update}}}, {Records: Records{Deletions: []Deletion{deletion}}}}[r.IntN(2)])
		}
		fates := func() (fates []Fate) {
			c := open(1, "")
			meet(c, node(2, member.Alive), file("a", 4), file("b", 3))
			for _, i := range r.Perm(len(all)) {
				c.Merge(all[i])
			}
			revision := c.Revision()
			for _, news := range all {
				c.Merge(news)
			}
			if c.Revision() != revision {
				t.Fatalf("seed %d: known news changed the catalog, so nodes would pass it around for ever", seed)
			}
			for version := range 6 {
				fates = append(fates, c.FateOf(file("a", version)), c.FateOf(file("b", version)))
			}
			return fates
		}
		if first, second := fates(), fates(); !reflect.DeepEqual(first, second) {
			t.Fatalf("seed %d: %+v in one order, %+v in another", seed, first, second)
		}
	}
}

func TestADeletionWaitsForItsNodeAcrossARestart(t *testing.T) {
	dir := t.TempDir()
	hub := open(1, dir)
	meet(hub, node(2, member.Alive), file("a", 1))
	hub.SetStatus(node(2, member.Failed))
	if _, pending := hub.DeleteEverywhere("a", "", false); len(pending) != 1 || pending[0].Name != "n2" {
		t.Fatalf("pending: %+v, want n2", pending)
	}
	hub = open(1, dir)
	laptop, newcomer := open(2, ""), open(3, "")
	tell(hub, laptop)
	tell(hub, newcomer)
	if !laptop.FateOf(file("a", 1)).Deleted {
		t.Error("the node that was away keeps its file")
	}
	if laptop.FateOf(file("a", 2)).Deleted {
		t.Error("a later pull is deleted too")
	}
	own := file("a", 1)
	own.Modified = own.Modified.Add(-time.Minute) // it pulled the same weights by itself
	if newcomer.FateOf(own).Deleted {
		t.Error("a node that joined later loses its own file")
	}
	if !newcomer.FateOf(file("a", 1)).Deleted {
		t.Error("a node that joined later keeps a copy of the deleted file")
	}
}

func TestAnUpdateLapsesWithItsLastCopy(t *testing.T) {
	hub, laptop := open(1, ""), open(2, "")
	hub.SetOwnModels([]OwnModel{{Card: file("a", 1)}})
	hub.SetOwnModels([]OwnModel{{Card: file("a", 2)}})
	meet(laptop, node(1, member.Alive), file("a", 2))
	tell(hub, laptop)
	if got := laptop.FateOf(file("a", 1)).Replacement; got == nil || got.Digest != file("a", 2).Digest {
		t.Fatalf("the old file is replaced by %+v, want version 2", got)
	}
	meet(laptop, node(1, member.Alive))
	if laptop.FateOf(file("a", 1)).Obsolete {
		t.Error("the only file that is left is obsolete")
	}
}

func TestAReinstalledMachineReplacesItsOldID(t *testing.T) {
	hub, late := open(1, ""), open(4, "")
	old, fresh := node(2, member.Alive), node(2, member.Alive)
	fresh.ID = node(3, "").ID
	meet(hub, old, file("a", 1))
	hub.SetStatus(node(2, member.Sleeping))
	meet(hub, fresh)
	hub.Settle(func(member.ID) bool { return true })
	tell(hub, late)
	for _, c := range []*Catalog{hub, late} {
		if !c.Reinstalled(old.ID) || len(c.Absent()) > 0 || len(c.Holders("a")) > 0 {
			t.Errorf("%s: absent are %+v, holders %v", c.o.Self.Name, c.Absent(), c.Holders("a"))
		}
	}
}

func FuzzMerge(f *testing.F) {
	c := open(2, "")
	meet(c, node(3, member.Alive), file("a", 1))
	c.SetStatus(node(3, member.Failed))
	c.SetOwnModels([]OwnModel{{Card: file("b", 1)}})
	c.SetOwnModels([]OwnModel{{Card: file("b", 2)}})
	c.DeleteEverywhere("a", "", false)
	c.Remove(node(3, "").ID)
	news, _ := c.News()
	data, err := json.Marshal(news)
	if err != nil {
		f.Fatal(err)
	}
	f.Add(data)
	f.Fuzz(func(t *testing.T, data []byte) {
		var news News
		if json.Unmarshal(data, &news) != nil {
			return
		}
		c := open(1, "")
		meet(c, node(2, member.Alive), file("b", 2))
		c.Merge(news)
		longest := max(len(c.Updates), len(c.Deletions), len(c.Gone), len(c.Tombstones))
		if longest > recordsMax || len(c.Nodes) > nodesMax {
			t.Errorf("%d records, %d nodes", longest, len(c.Nodes))
		}
		if c.Departed(node(1, "").ID) || c.Departed(node(2, "").ID) {
			t.Error("news has removed a node that responds")
		}
	})
}
