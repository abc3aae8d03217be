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
	"tandem/node/internal/rpc"
	"tandem/node/internal/runner"
	"tandem/node/models"
)

// Reconciler does on this node what the nodes have agreed on for it: it gets the models
// that were assigned to it, deletes those that were taken back, and keeps the prefixes
// that are pinned. It also applies the updates and deletions of other nodes.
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
		wanted map[string]quorum.Assignment // to this node, by model
		copies map[*modelCopy]struct{}      // that run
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
	// Back says that the model was taken back and has to be deleted.
	Back bool `json:"back,omitempty"`
}

// modelCopy is a model that comes from other nodes, for whomever.
type modelCopy struct {
	name string
	stop context.CancelCauseFunc
}

// Pauses of the follower.
const (
	errandMin   = time.Second // after the first failure; doubles
	errandMax   = 10 * time.Minute
	holderEvery = 5 * time.Second  // between two looks for a node that has the model
	roomEvery   = 10 * time.Second // between two looks whether the disk has room
	// unloadTime is how long a model that was taken back may go on answering, before
	// others get their turn.
	unloadTime = time.Minute
)

// followedFileMax is the longest file: as many models and pins as may be agreed on.
const followedFileMax = 2 << 20

var (
	errNoHolder  = errors.New("no reachable node has it")
	errTakenBack = rpc.WithStatus(http.StatusConflict, "taken_back", errors.New("the model was unassigned during the copy"))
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
// does something that is missing mean that it was taken back: otherwise nobody said so.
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
		case !there && same:
			done.Back = true
			f.mu.Models[name] = done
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
		_, was := former[c.name]
		if _, there := s.Assignments[c.name]; same && was && !there {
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
	if err != nil {
		f.library.env.Log.Warn("cannot save which model assignments and pins were applied; they are applied again after a restart", "file", f.file, "error", err)
	}
}

// amendJob is the leader's job that is about no single model.
const amendJob = ""

// Run gets and deletes models until the node stops.
func (f *Reconciler) Run() {
	tick := f.library.env.Activity.NewTicker(errandMin)
	defer tick.Stop()
	for {
		f.jobs.Want(f.wanted())
		select {
		case <-f.wake:
		case <-tick.C:
		case <-f.library.env.Stopping.Done():
			return
		}
	}
}

// passingPause is the pause after a failure whose cause may end at any moment, or 0.
func passingPause(err error) time.Duration {
	if errors.Is(err, errNoHolder) {
		return holderEvery
	}
	if _, full := errors.AsType[*models.SpaceError](err); full {
		return roomEvery
	}
	return 0
}

// wanted is what there is to do, by model.
func (f *Reconciler) wanted() map[string]jobs.Job {
	l, all := f.library, map[string]jobs.Job{}
	for _, name := range f.undone() {
		all[name] = jobs.Job{Run: func(ctx context.Context) error { return f.carryOut(ctx, name) }}
	}
	for _, own := range l.fleet.Catalog.OwnModels() {
		fate, name := l.fleet.Catalog.FateOf(own.Card), own.Card.Name
		if fate.Deleted || fate.Obsolete() && own.Card.Source != catalog.SourceReplica {
			all[name] = jobs.Job{Run: func(ctx context.Context) error { return l.catchUp(ctx, name) }}
		}
	}
	if len(l.amendments(l.mesh.Quorum.State())) > 0 && string(l.mesh.Quorum.Status().Leader) == l.env.ID {
		all[amendJob] = jobs.Job{Run: l.amend}
	}
	return all
}

// undone lists the assigned models that have to be got or deleted.
func (f *Reconciler) undone() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	names := slices.AppendSeq(slices.Collect(maps.Keys(f.mu.wanted)), maps.Keys(f.mu.Models))
	return slices.DeleteFunc(names, func(name string) bool { return !f.undoneLocked(name) })
}

// task returns the assignment of a model, or else what it was before it was taken back.
func (f *Reconciler) task(name string) (back followedModel, a quorum.Assignment) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if a, wanted := f.mu.wanted[name]; wanted {
		return back, a
	}
	return f.mu.Models[name], a
}

func (f *Reconciler) carryOut(ctx context.Context, name string) (err error) {
	back, a := f.task(name)
	switch {
	case back.Back:
		err = f.remove(ctx, name, back.Digest)
	case a.Model != "":
		err = f.get(ctx, a)
	default:
		return nil
	}
	return f.ended(name, back, a, cmp.Or(ctx.Err(), err))
}

// ended notes how getting or deleting a model went, and returns the error if that still matters.
// What is agreed on may have changed meanwhile.
func (f *Reconciler) ended(name string, back followedModel, a quorum.Assignment, err error) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	_, wanted := f.mu.wanted[name]
	switch {
	case err != nil && f.undoneLocked(name):
		return err
	case err != nil: // it was taken back
	case !back.Back:
		f.mu.Models[name] = followedModel{Digest: a.Digest, Since: a.Since, Back: !wanted}
	case f.mu.Models[name].Back:
		delete(f.mu.Models, name)
	}
	f.keepLocked()
	return nil
}

// undoneLocked tells whether a model has to be got or deleted.
func (f *Reconciler) undoneLocked(name string) bool {
	done := f.mu.Models[name]
	if a, wanted := f.mu.wanted[name]; wanted {
		return done.Since != a.Since
	}
	return done.Back
}

// untilTakenBack is a context for copying a model. done says that the copy has ended.
func (f *Reconciler) untilTakenBack(ctx context.Context, name string) (_ context.Context, done func()) {
	ctx, stop := context.WithCancelCause(ctx)
	c := &modelCopy{name, stop}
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
	t := runner.Target{Model: models.Model{Name: a.Model, Digest: a.Digest, Size: a.Size, Origin: a.Origin}}
	sources := f.library.Copier.sources(t)
	if len(sources) == 0 {
		return errNoHolder
	}
	return f.library.Copier.copyModel(ctx, t, sources)
}

// deleted notes that somebody deleted a model on this machine, perhaps while it was still
// to be got: it stays deleted until it is agreed on anew.
func (f *Reconciler) deleted(name string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	a, wanted := f.mu.wanted[name]
	if !wanted || !f.undoneLocked(name) {
		return
	}
	f.mu.Models[name] = followedModel{Digest: a.Digest, Since: a.Since}
	f.keepLocked()
}

// remove deletes a model that was taken back, unless its name means another file by now.
func (f *Reconciler) remove(ctx context.Context, name, digest string) error {
	m, err := f.library.store.Resolve(name)
	if errors.Is(err, models.ErrNotFound) || err == nil && m.Digest != digest {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, unloadTime)
	defer cancel()
	err = f.library.remove(ctx, name)
	var known *contract.Error
	if errors.As(err, &known) && known.Code == rpc.CodeReadOnly {
		f.library.env.Log.Info("an unassigned model is in an external directory and is not deleted", "model", name)
		return nil
	}
	if notHere(err) {
		return nil
	}
	return err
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
		back, _ := f.task(name)
		format := "%s does not have model %s, which is assigned to it: %v"
		switch {
		case !stillWanted || name == amendJob:
			continue
		case !slices.Contains(undone, name):
			format = "%s has not applied the update or deletion of model %s: %v"
		case back.Back:
			format = "%s still has model %s, which was unassigned: %v"
		}
		out = append(out, fmt.Sprintf(format, f.library.env.Config.Name, name, failure.Err))
	}
	slices.Sort(out)
	return out
}

// Due is an assigned model that has to be copied or deleted, or "".
func (f *Reconciler) Due() string { return cmp.Or(f.undone()...) }

// Copies is the number of model copies that run or wait for another copy of the same file.
func (f *Reconciler) Copies() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.mu.copies)
}
