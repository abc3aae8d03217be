package library

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"tandem/cluster/member"
	"tandem/cluster/quorum"
	"tandem/kvstore/block"
	"tandem/node/internal/catalog"
	"tandem/node/internal/contract"
	"tandem/node/internal/datadir"
	"tandem/node/internal/jobs"
	"tandem/node/internal/mesh"
	"tandem/node/internal/reports"
	"tandem/node/internal/rpc"
	"tandem/node/internal/runner"
	"tandem/node/models"
)

// Reconciler does on this node what the nodes have agreed on for it: it gets the models
// that were assigned to it, and keeps the prefixes that are pinned. It also applies the
// updates and deletions of other nodes. The end of an assignment deletes nothing.
//
// Each is done once. What somebody deletes or unpins on this machine afterwards stays so
// until it is agreed on anew; therefore what was done is kept in the data folder.
type Reconciler struct {
	library *Library
	file    string
	jobs    *jobs.Runner[string] // by model; amendJob
	wake    chan struct{}        // one slot: there may be something to do

	mu struct {
		sync.Mutex
		followed
		wanted  map[string]quorum.Assignment // to this node, by model
		copies  map[*modelCopy]struct{}      // that run
		unsaved error                        // why the file is out of date
	}
}

// followed is the file.
type followed struct {
	mesh.Revision
	Models map[string]followedModel `json:"models"`
	Pins   []string                 `json:"pins"`
}

// followedModel is an assignment that was carried out.
type followedModel struct {
	Digest string `json:"digest"`
	Since  uint64 `json:"since"`
}

// modelCopy is a model that comes from other nodes, for whomever.
type modelCopy struct {
	card contract.Model
	stop context.CancelCauseFunc
}

// Pauses of the follower.
const (
	errandMin   = time.Second // after the first failure; doubles
	errandMax   = 10 * time.Minute
	holderEvery = 5 * time.Second  // between two looks for a node that has the model
	roomEvery   = 10 * time.Second // between two looks whether the disk has room
	// unloadTime is how long a replica that is to be deleted may go on answering, before
	// others get their turn.
	unloadTime = time.Minute
)

// followedFileMax is the longest file: as many models and pins as may be agreed on.
const followedFileMax = 2 << 20

var (
	errNoHolder  = errors.New("no reachable node has it")
	errTakenBack = rpc.WithStatus(http.StatusConflict, "taken_back", errors.New("the model was deleted or unassigned during the copy"))
)

// openReconciler reads what was done. Without the file everything is done once more, which
// costs little; so a damaged one stops nobody.
func openReconciler(l *Library) *Reconciler {
	f := &Reconciler{library: l, file: filepath.Join(l.env.Config.DataDir, "followed.json"), wake: make(chan struct{}, 1)}
	f.mu.copies = map[*modelCopy]struct{}{}
	f.jobs = jobs.New(l.env, jobs.Pauses{Min: errandMin, Max: errandMax, Of: passingPause}, func(name string, err error) {
		l.env.Log.Warn("cannot apply a change of the cluster's models on this node", "model", name, "error", err)
	})
	data, err := datadir.ReadFile(f.file, followedFileMax)
	if err == nil {
		err = json.Unmarshal(data, &f.mu.followed)
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		l.env.Log.Warn("cannot read which model assignments and pins were applied; applying them again", "file", f.file, "error", err)
		f.mu.followed = followed{}
	}
	if f.mu.Models == nil {
		f.mu.Models = map[string]followedModel{}
	}
	return f
}

// Apply takes over what the nodes have agreed on. Only within one cluster and generation
// does something that is missing end a pin or a copy: otherwise nobody said so.
func (f *Reconciler) Apply(s quorum.State) {
	f.mu.Lock()
	defer f.mu.Unlock()
	now, before := mesh.RevisionOf(s), f.mu.Revision
	if now.Cluster == "" || !now.AtLeast(before) {
		return
	}
	f.mu.Revision = now
	same := !now.Diverged(before) && now.Generation == before.Generation
	changed := f.pinsLocked(s.Pins, same)
	for name, done := range f.mu.Models {
		a, there := s.Assignments[name]
		switch {
		case !there, !same && a.Digest != done.Digest:
			delete(f.mu.Models, name)
		case !same: // Since counts anew in each cluster
			done.Since = a.Since
			f.mu.Models[name] = done
		default:
			continue
		}
		changed = true
	}
	former := f.mu.wanted
	f.mu.wanted = map[string]quorum.Assignment{}
	for name, a := range s.Assignments {
		if a.To(member.ID(f.library.env.ID)) {
			f.mu.wanted[name] = a
		}
	}
	for c := range f.mu.copies {
		_, was := former[c.card.Name]
		if _, there := s.Assignments[c.card.Name]; same && was && !there {
			c.stop(errTakenBack)
		}
	}
	if changed {
		f.keepLocked()
	}
	f.poke()
}

func (f *Reconciler) poke() {
	select {
	case f.wake <- struct{}{}:
	default:
	}
}

// pinsLocked hands new pins to the store, and those that ended.
func (f *Reconciler) pinsLocked(pins []string, same bool) (changed bool) {
	if f.library.cache == nil || slices.Equal(pins, f.mu.Pins) {
		return false
	}
	pin, unpin := without(pins, f.mu.Pins), []block.ID(nil)
	if same {
		unpin = without(f.mu.Pins, pins)
	}
	if err := f.library.cache.Store.Follow(pin, unpin); err != nil {
		f.library.env.Log.Warn("cannot apply all of the cluster's KV pins on this node", "error", err)
	}
	f.mu.Pins = pins
	return true
}

// without are the blocks of one list that another one lacks.
func without(list, other []string) []block.ID {
	var out []block.ID
	for _, text := range list {
		if id, err := block.ParseID(text); err == nil && !slices.Contains(other, text) {
			out = append(out, id)
		}
	}
	return out
}

// keepLocked writes the file.
func (f *Reconciler) keepLocked() {
	data, err := json.Marshal(f.mu.followed)
	if err == nil {
		err = datadir.WriteFile(f.file, data)
	}
	if err != nil && f.mu.unsaved == nil {
		f.library.env.Log.Warn("cannot save which model assignments and pins were applied; until that succeeds, they are applied again after a restart", "file", f.file, "error", err)
	}
	f.mu.unsaved = err
}

// retrySaves repeats the failed saves of the file and of the catalog.
func (f *Reconciler) retrySaves() error {
	err := f.library.fleet.Catalog.RetrySave()
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.mu.unsaved != nil {
		f.keepLocked()
	}
	return cmp.Or(err, f.mu.unsaved)
}

// The jobs that are about no single model. No model has such a name.
const (
	amendJob    = "(assignments)"
	withdrawJob = "(withdrawals)"
	appliedJob  = "(deletions)"
)

// Run gets and deletes models until the node stops.
func (f *Reconciler) Run() {
	tick := f.library.env.Activity.NewTicker(errandMin)
	defer tick.Stop()
	for {
		_ = f.retrySaves() // they log their errors
		f.stopDeletedCopies()
		f.jobs.Want(f.wanted())
		select {
		case <-f.wake:
		case <-tick.C:
		case <-f.library.env.Stopping.Done():
			return
		}
	}
}

// stopDeletedCopies ends the copies of models that were deleted meanwhile.
func (f *Reconciler) stopDeletedCopies() {
	f.mu.Lock()
	copies := slices.Collect(maps.Keys(f.mu.copies))
	f.mu.Unlock()
	for _, c := range copies {
		if f.library.fleet.Catalog.Deleted(c.card) {
			c.stop(errTakenBack)
		}
	}
}

// copying names the models that are being copied from peers.
func (f *Reconciler) copying() (names []string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for c := range f.mu.copies {
		names = append(names, c.card.Name)
	}
	return names
}

// passingPause is the pause after a failure whose cause may end at any moment, or 0.
func passingPause(err error) time.Duration {
	if errors.Is(err, errNoHolder) {
		return holderEvery
	}
	if _, full := errors.AsType[*models.SpaceError](err); full {
		return roomEvery
	}
	if dir, ok := errors.AsType[*models.DirError](err); ok && dir.Absent {
		return roomEvery
	}
	return 0
}

// wanted is what there is to do, by model.
func (f *Reconciler) wanted() map[string]jobs.Job {
	l, all := f.library, map[string]jobs.Job{}
	for _, a := range f.undone() {
		if !l.fleet.Catalog.Withdrawn(a.Model, a.Digest) {
			all[a.Model] = jobs.Job{Run: func(ctx context.Context) error { return f.carryOut(ctx, a.Model) }}
		}
	}
	unapplied := l.fleet.Catalog.Unapplied()
	for _, own := range l.fleet.Catalog.OwnModels() {
		fate, name := l.fleet.Catalog.FateOf(own.Card), own.Card.Name
		outdated := fate.Replacement != nil && own.Card.Source != catalog.SourceReplica
		if !own.Missing && (fate.Deleted || !fate.Restored.IsZero() || outdated) {
			all[name] = jobs.Job{Run: func(ctx context.Context) error { return l.catchUp(ctx, name) }}
		}
		if fate.Deleted {
			unapplied = slices.DeleteFunc(unapplied, func(d catalog.Deletion) bool { return catalog.SameName(d.Name, name) })
		}
	}
	if len(unapplied) > 0 {
		all[appliedJob] = jobs.Job{Run: l.markApplied}
	}
	state := l.mesh.Quorum.State()
	if len(l.amendments(state)) > 0 && l.leads() {
		all[amendJob] = jobs.Job{Run: l.amend}
	}
	if len(l.withdrawals(state)) > 0 && l.leads() {
		all[withdrawJob] = jobs.Job{Run: l.finishWithdrawals}
	}
	return all
}

func (l *Library) leads() bool { return string(l.mesh.Quorum.Status().Leader) == l.env.ID }

// undone lists the assignments that have to be carried out.
func (f *Reconciler) undone() []quorum.Assignment {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.DeleteFunc(slices.Collect(maps.Values(f.mu.wanted)), func(a quorum.Assignment) bool { return !f.undoneLocked(a.Model) })
}

func (f *Reconciler) carryOut(ctx context.Context, name string) error {
	f.mu.Lock()
	a, wanted := f.mu.wanted[name]
	f.mu.Unlock()
	if !wanted {
		return nil
	}
	err := f.get(ctx, a)
	return f.ended(a, cmp.Or(ctx.Err(), err))
}

// ended notes how getting a model went, and returns the error if that still matters.
// What is agreed on may have changed meanwhile.
func (f *Reconciler) ended(a quorum.Assignment, err error) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.undoneLocked(a.Model) {
		return nil
	}
	if err == nil {
		f.mu.Models[a.Model] = followedModel{Digest: a.Digest, Since: a.Since}
		f.keepLocked()
	}
	return err
}

// undoneLocked tells whether a model has to be got.
func (f *Reconciler) undoneLocked(name string) bool {
	a, wanted := f.mu.wanted[name]
	return wanted && f.mu.Models[name].Since != a.Since
}

// untilTakenBack is a context for copying a model. done says that the copy has ended.
func (f *Reconciler) untilTakenBack(ctx context.Context, card contract.Model) (_ context.Context, done func()) {
	ctx, stop := context.WithCancelCause(ctx)
	c := &modelCopy{card, stop}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.copies[c] = struct{}{}
	return ctx, func() {
		stop(nil)
		f.mu.Lock()
		defer f.mu.Unlock()
		delete(f.mu.copies, c)
	}
}

// get copies a model from the nodes that have it, if it is not here.
func (f *Reconciler) get(ctx context.Context, a quorum.Assignment) error {
	m, err := f.library.Names.current(a.Model)
	if _, replaced := f.library.fleet.Catalog.Replacement(a.Model, a.Digest); replaced {
		return nil // the leader assigns the new file
	}
	switch {
	case err == nil && m.Digest == a.Digest:
		return f.library.store.Keep(m.Name)
	case err == nil && m.Digest == "":
		return errors.New(runner.NoDigestYet) // it may be this file
	}
	if full, ok := errors.AsType[*models.SpaceError](f.jobs.Failures()[a.Model].Err); ok && !f.library.store.HasRoom(full) {
		return full // nobody is asked for anything before there is
	}
	t := reports.Target{Model: models.Model{Name: a.Model, Digest: a.Digest, Size: a.Size, Origin: a.Origin}}
	sources := f.library.Copier.sources(t)
	if len(sources) == 0 {
		return errNoHolder
	}
	assigned := f.library.fleet.Catalog.VersionOfCopy(a.Model, a.Digest, time.Time{})
	if err == nil && m.Source == models.Own && !m.Replica && m.Requested.After(assigned) && m.Modified.After(assigned) {
		f.library.env.Log.Info("keeping a model that was pulled here later than the file that the cluster assigns", "model", m.Name)
		return nil
	}
	return f.library.Copier.copyModel(ctx, t, sources)
}

// deleted notes that somebody deleted a model on this machine, perhaps while it was still
// to be got: it stays deleted until it is agreed on anew.
func (f *Reconciler) deleted(name string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.undoneLocked(name) {
		return
	}
	a := f.mu.wanted[name]
	f.mu.Models[name] = followedModel{Digest: a.Digest, Since: a.Since}
	f.keepLocked()
}

// Problems are sentences about what this node lacks.
func (f *Reconciler) Problems() (out []string) {
	failures := f.jobs.Failures()
	if len(failures) == 0 {
		return nil
	}
	wanted, undone := f.wanted(), f.undone()
	for name, failure := range failures {
		_, stillWanted := wanted[name]
		format := "%s does not have model %s, which is assigned to it: %v"
		switch {
		case !stillWanted || name == amendJob || name == withdrawJob || name == appliedJob:
			continue
		case !slices.ContainsFunc(undone, func(a quorum.Assignment) bool { return a.Model == name }):
			format = "%s has not applied the update or deletion of model %s: %v"
		}
		out = append(out, fmt.Sprintf(format, f.library.env.Config.Name, name, failure.Err))
	}
	slices.Sort(out)
	return out
}

// Due is an assigned model that has to be copied, or "".
func (f *Reconciler) Due() string {
	if undone := f.undone(); len(undone) > 0 {
		return undone[0].Model
	}
	return ""
}

// Copies is the number of model copies that run or wait for another copy of the same file.
func (f *Reconciler) Copies() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.mu.copies)
}
