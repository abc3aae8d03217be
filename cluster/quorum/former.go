package quorum

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"time"

	"tandem/atomicfile"
	"tandem/internal/ownfiles"
	"tandem/internal/platform"
)

// A node that gives up its log often joins a cluster that shares most of its history: after a restore,
// a recovery or cloning. The merge journal cannot tell there whether a missing item is new or was
// deleted. The node therefore keeps its former machine until it has been admitted, finds the last
// shared command, and repeats only what it has changed since. If there is none, the journal is used.

// formerDir holds the memos of states that were given up and are not merged yet.
const formerDir = "former"

var formerName = regexp.MustCompile(`^` + ownfiles.FormerStateName + `$`)

// keepFormer durably records a state that this node has given up.
func (q *Quorum) keepFormer(m memo) error {
	data, err := m.encode()
	if err != nil {
		return err
	}
	dir := filepath.Join(q.cfg.Dir, formerDir)
	if err := platform.MkdirPrivate(dir); err != nil {
		return err
	}
	name := fmt.Sprintf("%d-%08x.json", m.Machine.State.Changes, commandSum(fmt.Sprint(m.realm)))
	if err := atomicfile.Write(filepath.Join(dir, name), data, 0o600); err != nil {
		return err
	}
	q.formersMerged.Store(false)
	return q.merges.replace(nil, mergeItems(m.realm, m.Machine.State))
}

// mergeFormers merges the states in formerDir, and reports whether none is left. Until then the
// journal must wait.
func (q *Quorum) mergeFormers() bool {
	k, err := q.current()
	if err != nil || !k.store.who().MayVote {
		return false
	}
	if q.formersMerged.Swap(true) {
		return true
	}
	paths, err := formerPaths(q.cfg.Dir)
	for _, path := range paths {
		if err == nil {
			err = q.mergeFormer(k, path)
		}
	}
	if _, onDisk := errors.AsType[*fs.PathError](err); onDisk {
		q.logger.Warn("cannot merge this node's former Raft state", "error", err)
	}
	if err != nil {
		q.formersMerged.Store(false)
	}
	return err == nil
}

func formerPaths(raftDir string) (paths []string, err error) {
	dir := filepath.Join(raftDir, formerDir)
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, e := range entries {
		if formerName.MatchString(e.Name()) {
			paths = append(paths, filepath.Join(dir, e.Name()))
		}
	}
	return paths, err
}

// mergeFormer can be repeated after a failure or a crash.
func (q *Quorum) mergeFormer(k *core, path string) error {
	data, err := platform.ReadFile(path)
	if err != nil {
		return err
	}
	former, err := decodeMemo(data)
	if err != nil {
		q.logger.Warn("cannot read this node's former state; its deletions are not carried over", "file", path, "error", err)
		return os.Remove(path)
	}
	if commit := k.raft.CommitIndex(); k.leader() == "" || commit == 0 || k.raft.AppliedIndex() < commit {
		return errNotLeader
	}
	rest, err := q.repeatOwnChanges(former, k.fsm.shown.Load().machine())
	if err != nil {
		return err
	}
	if err := q.merges.replace(mergeItems(former.realm, former.Machine.State), rest); err != nil {
		return err
	}
	return os.Remove(path)
}

// repeatOwnChanges commits what only the former machine has changed, and returns the items that are
// left for the journal.
func (q *Quorum) repeatOwnChanges(former memo, current *machine) (rest []mergeItem, err error) {
	mine := former.Machine
	shared, related := mine.lastShared(current)
	if !related {
		return mergeItems(former.realm, mine.State), nil
	}
	// Each branch of a realm needs command ids of its own, and must not be taken for the current one.
	branch := former.realm
	branch.Tag = fmt.Sprintf("%s/%08x", branch.Tag, mine.sum(shared+1))
	base, ok := mine.stateAfter(shared)
	if !ok {
		return mergeItems(branch, mine.State), nil
	}
	plan := rebase(base, mine.State, current.State)
	for _, c := range plan.changes {
		it := mergeItem{From: branch, Change: c}
		err := q.submit(q.ctx, command{Version: commandVersion, ID: it.id(), Change: &c})
		if _, refused := errors.AsType[*InvalidError](err); refused {
			plan.conflicts = append(plan.conflicts, c)
		} else if err != nil {
			return nil, err
		}
	}
	if len(plan.changes) > 0 {
		q.cfg.Logger.Info("carried over the changes that only this node had", "changes", len(plan.changes))
	}
	for _, c := range plan.conflicts {
		it := mergeItem{From: branch, Change: c, Dropped: time.Now()}
		q.cfg.Logger.Warn("a cluster merge dropped committed state", "item", it.describe(current.State), "reason", "the other side has changed it too, or has no room for it")
		rest = append(rest, it)
	}
	return rest, nil
}

// rebasePlan is the result of a three-way merge.
type rebasePlan struct {
	changes   []Change // to be made in order
	conflicts []Change // values that lose against another one
}

// rebase plans how to bring the changes from base to mine into theirs. If both sides have set
// different values, theirs stays. If one has deleted what the other has changed, the change stays.
// A revocation is never taken back.
func rebase(base, mine, theirs State) (plan rebasePlan) {
	for _, it := range mergeItems(realm{}, mine) {
		if key := it.Change.Revoke; key != "" && !slices.Contains(base.Revocations, key) && !slices.Contains(theirs.Revocations, key) {
			plan.changes = append(plan.changes, it.Change)
		}
	}
	was, own, other := entriesOf(base), entriesOf(mine), entriesOf(theirs)
	for _, name := range sortedSet(slices.AppendSeq(slices.Collect(maps.Keys(was)), maps.Keys(own))) {
		old, next, present := was[name], own[name], other[name]
		switch {
		case next.value == old.value, next.value == present.value:
		case next.value == "":
			if present.value == old.value {
				plan.changes = append(plan.changes, present.remove...)
			}
		case present.value == old.value, present.value == "", sameFile(next.set.Assign, present.set.Assign):
			plan.changes = append(plan.changes, next.replacing(theirs)...)
		default:
			plan.conflicts = append(plan.conflicts, next.set)
		}
	}
	return plan
}

// sameFile reports whether two assignments differ only in their nodes, which add up.
func sameFile(a, b *Assignment) bool { return a != nil && b != nil && a.Digest == b.Digest }

// stateEntry is a setting, assignment, alias, pin or API key.
type stateEntry struct {
	value  string // for comparison; empty if there is no such entry
	set    Change
	remove []Change
}

// entriesOf lists the entries of a state under names that are unique across their kinds.
func entriesOf(s State) map[string]stateEntry {
	entries := map[string]stateEntry{}
	for name, value := range s.ownerSettings() {
		entries["setting "+name] = stateEntry{value, Change{Set: map[string]string{name: value}}, []Change{{Set: map[string]string{name: ""}}}}
	}
	for model, a := range s.Assignments {
		a.Since = 0
		entries["assignment "+model] = stateEntry{fmt.Sprint(a), Change{Assign: &a}, []Change{{Assign: &Assignment{Model: model}}}}
	}
	for _, a := range s.Aliases() {
		entries["alias "+a.Name] = stateEntry{fmt.Sprint(a.Wait, a.Models), Change{Pin: a.entry()}, s.DeleteAlias(a.Name)}
	}
	for _, p := range s.ModelPins() {
		entries["model "+p.Model] = stateEntry{fmt.Sprint(p.Replicas, p.Nodes), Change{Pin: p.entry()}, s.UnpinModel(p.Model)}
	}
	for _, it := range mergeItems(realm{}, s) { // it knows which pins are carried over
		pin := it.Change.Pin
		_, isAlias := parseAlias(pin)
		if _, isModelPin := parseModelPin(pin); pin != "" && !isAlias && !isModelPin {
			entries["pin "+pin] = stateEntry{pin, Change{Pin: pin}, []Change{{Unpin: pin}}}
		}
	}
	return entries
}

// replacing returns the changes that make the entry count in a state, whatever that has under its name.
func (e stateEntry) replacing(s State) []Change {
	var changes []Change
	if a, ok := parseAlias(e.set.Pin); ok {
		changes, _ = s.SetAlias(a) // it fails if a longer serial makes the entry too long
	} else if p, ok := parseModelPin(e.set.Pin); ok {
		changes, _ = s.PinModel(p)
	}
	if changes == nil {
		return []Change{e.set}
	}
	return changes
}
