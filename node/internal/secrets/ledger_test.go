package secrets

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"tandem/cluster/quorum"
)

// replica is a ledger beside the reference: the commands that its node has heard of.
type replica struct {
	ledger ledger
	heard  map[int]bool
}

type keyCommand struct {
	action, key string
	saw         map[int]bool // what its node had heard of
}

// refuses says by the rule of the manual whether a key is refused: its node has heard of a revocation,
// and of no `unrevoke` that was run in knowledge of that.
func (r replica) refuses(commands []keyCommand, key string) (revoked, deleted bool) {
	for i := range r.heard {
		undone := false
		for j := range r.heard {
			undone = undone || commands[j].action == "unrevoke" && commands[j].key == key && commands[j].saw[i]
		}
		revoked = revoked || commands[i].key == key && commands[i].action == "revoke" && !undone
		deleted = deleted || commands[i].key == key && commands[i].action == "delete"
	}
	return revoked, deleted
}

// Nodes run commands, meet, are backed up, restored and erased in any order.
func TestLedgerFollowsTheCommandsThatItsNodeHasHeardOf(t *testing.T) {
	keys := []string{"0000000000000001", "0000000000000002", "0000000000000003"}
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 0))
		nodes := make([]replica, 4)
		backups := []replica{{}}
		var commands []keyCommand
		for range 60 {
			n, other, key := &nodes[rng.IntN(len(nodes))], nodes[rng.IntN(len(nodes))], keys[rng.IntN(len(keys))]
			heard := map[int]bool{}
			maps.Copy(heard, n.heard)
			run := func(action string, result ledger) {
				heard[len(commands)] = true
				commands = append(commands, keyCommand{action, key, n.heard})
				*n = replica{result, heard}
			}
			switch rng.IntN(12) {
			case 0, 1:
				run("revoke", n.ledger.revoke(newRevocation(key)))
			case 2, 3:
				run("unrevoke", n.ledger.lift(n.ledger.of(key)))
			case 4:
				run("delete", n.ledger.merge(ledger{Deleted: []string{key}}))
			case 5:
				backups = append(backups, *n)
			case 6:
				*n = backups[rng.IntN(len(backups))]
			default:
				maps.Copy(heard, other.heard)
				*n = replica{n.ledger.merge(other.ledger), heard}
			}
			for _, key := range keys {
				if revoked, deleted := n.refuses(commands, key); n.ledger.revokes(key) != revoked || n.ledger.deletes(key) != deleted {
					t.Fatalf("seed %d: %s should be revoked: %v, deleted: %v, in %+v", seed, key, revoked, deleted, n.ledger)
				}
			}
		}
		a, b, c := nodes[0].ledger, nodes[1].ledger, nodes[2].ledger
		if !a.merge(b).equal(b.merge(a)) || !a.merge(b).merge(c).equal(a.merge(b.merge(c))) || !a.merge(a).equal(a) {
			t.Fatalf("seed %d: the order of merges matters", seed)
		}
	}
}

func TestAFullLedgerRefusesCommandsAndDropsNothing(t *testing.T) {
	var deleted ledger
	for i := range ledgerCreateMax {
		deleted.Deleted = append(deleted.Deleted, fmt.Sprintf("%016x", i))
	}
	r := testRevocations(t)
	r.edit(func(k *revokedKeys) { k.Ledger = k.Ledger.merge(deleted).revoke(newRevocation("app")) })
	if r.checkCapacity(ledgerCreateMax, "create") == nil || r.checkCapacity(ledgerRevokeMax, "revoke") != nil {
		t.Error("creating a key must be refused, and revoking one allowed")
	}
	again, err := openRevocations(r.keyring)
	if err != nil || again.ledger().size() != ledgerCreateMax+1 {
		t.Errorf("after a restart: %v", err)
	}
}

// The file is in the format of release 0.4.0. Do not adapt it to a newer one.
func TestReleasedRevocationsOpen(t *testing.T) {
	const file = `{"cluster":"c","generation":1,"tag":"t","changes":7,"keys":["app"],"former":["0123456789abcdef"],"deleted":["guest:infer 0123456789abcdef 00"]}`
	k, err := decodeRevokedKeys([]byte(file))
	if err != nil || k.Changes != 7 || !slices.Equal(k.all(), []string{"app", "0123456789abcdef"}) || !k.Ledger.deletes("0123456789abcdef") {
		t.Errorf("%+v, %v", k, err)
	}
}

func FuzzDecodeRevokedKeys(f *testing.F) {
	f.Add([]byte(`{"keys":["a"],"deleted":["a:infer 0123456789abcdef 00"],"ledger":{"revoked":[{"key":"b","id":"AAAAAAAAAAAAAAAA"},{"key":"a","id":"B B"}],"lifted":["BBBBBBBBBBBBBBBB"]}}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		k, err := decodeRevokedKeys(data)
		if err != nil {
			return
		}
		for _, r := range k.Ledger.Revoked {
			marked := quorum.State{Pins: []string{r.Mark().Pin}}.MarkedRevocations()
			if !k.Ledger.revokes(r.Key) || !slices.Equal(marked, []quorum.Revocation{r}) {
				t.Errorf("%+v is not found, or is marked as %+v", r, marked)
			}
		}
		stored, _ := json.Marshal(k)
		if again, err := decodeRevokedKeys(stored); err != nil || !again.Ledger.equal(k.Ledger) {
			t.Errorf("%s is read as %+v, %v", stored, again, err)
		}
	})
}
