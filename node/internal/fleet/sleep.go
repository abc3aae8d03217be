package fleet

import (
	"cmp"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"time"

	"tandem/cluster/member"
	"tandem/internal/platform"
	"tandem/internal/presence"
	"tandem/internal/units"
	"tandem/kvstore/block"
	"tandem/node/internal/datadir"
	"tandem/node/internal/mesh"
	"tandem/node/internal/proc"
	"tandem/node/internal/reports"
	"tandem/scheduler"
	"tandem/xfer"
)

// A node announces its sleep to the peers that are awake. They keep its view as it was then, store
// it in the catalog, and pass it on to nodes that missed the announcement. The node counts as
// sleeping until it reports from a later epoch. One with --sleep-after that stops responding is
// presumed to sleep, until it reports at all.

const (
	// SleeperBytesMax bounds a Sleeper as JSON, so that it fits in a report message.
	SleeperBytesMax = tellMax / 2
	// SleeperBlocksMax bounds the block ids that are stored for one sleeping node.
	SleeperBlocksMax = 1 << 17
	sleeperBlocksDir = "sleepers"
	blockIDBytes     = len(block.ID{})
)

// sleeperLocked is nil unless the node sleeps.
func (fl *Fleet) sleeperLocked(id member.ID) *reports.Sleeper { return fl.mu.sleep[id].Asleep }

// NoteSleep takes a node's announcement. blocks are the concatenated ids of its disk tier.
func (fl *Fleet) NoteSleep(s *reports.Sleeper, blocks []byte) {
	id := s.Member.ID
	s.Member.Since = time.Now()
	path := fl.blocksPath(id)
	err := platform.MkdirPrivate(filepath.Dir(path))
	if err == nil {
		err = datadir.WriteFile(path, blocks)
	}
	if err != nil {
		fl.env.Log.Warn("cannot save the block index of a sleeping node; placement will not know its cache after a restart", "node", s.Member.Name, "error", err)
	}
	fl.mu.Lock()
	fl.sleepLocked(reports.SleepRecord{ID: id, Epoch: reports.EpochOf(s.Member, &s.Load), Asleep: s, WakeMs: fl.mu.sleep[id].WakeMs})
	fl.mu.Unlock()
	fl.powerChanged(s.Member)
}

func (fl *Fleet) blocksPath(id member.ID) string {
	return filepath.Join(fl.env.Config.DataDir, sleeperBlocksDir, string(id))
}

// sleepLocked makes the announcement the node's view.
func (fl *Fleet) sleepLocked(r reports.SleepRecord) {
	s, v := r.Asleep, fl.viewLocked(r.ID)
	s.Member.ID, s.Member.State = r.ID, member.Sleeping
	v.member, v.cards, v.load, v.loaded = s.Member, s.Cards, s.Load, time.Now()
	v.notes.Upstreams = s.Upstreams
	fl.Sleepers.Add(s, r.WakeMs)
	fl.recordLocked(r)
	fl.deriveLocked(v)
	fl.cardsChangedLocked(v)
}

// presumeSleepLocked treats a node that has just failed as asleep, if it may sleep and can be woken.
func (fl *Fleet) presumeSleepLocked(v *view) bool {
	if v.notes.Wake == nil || !fl.Sleepers.CanWake(v.heard.Name, v.notes.Wake.NICs) {
		return false
	}
	s := *v.notes.Wake
	s.Member, s.Cards, s.Load, s.Presumed = v.heard, v.cards, v.load.AtRest(), true
	fl.sleepLocked(reports.SleepRecord{ID: v.heard.ID, Epoch: reports.EpochOf(v.heard, &v.load), Asleep: &s, WakeMs: fl.mu.sleep[v.heard.ID].WakeMs})
	return true
}

// recordLocked replaces the record of a node.
func (fl *Fleet) recordLocked(r reports.SleepRecord) {
	fl.mu.sleep[r.ID] = r
	fl.mu.sleepNews++
	sleepers := map[member.ID]mesh.Sleeper{}
	for id, r := range fl.mu.sleep {
		if r.Asleep != nil {
			sleepers[id] = mesh.Sleeper{Member: r.Asleep.Member, Announced: !r.Asleep.Presumed}
		} else if fl.mu.views[id] == nil && len(fl.mu.sleep) > scheduler.NodesMax {
			delete(fl.mu.sleep, id)
		}
	}
	fl.Catalog.SetSleepRecords(fl.mu.sleep)
	fl.mesh.SetSleepers(sleepers)
}

// powerChanged follows the start and the end of a sleep.
func (fl *Fleet) powerChanged(m member.Member) {
	if m.State != member.Sleeping {
		_ = os.Remove(fl.blocksPath(m.ID)) // a node that missed the announcement has none
	}
	fl.Catalog.Save()
	fl.ReportNow()
	fl.env.Events.Emit(reports.MemberEvent(m, string(m.State)))
}

// restoreSleepers makes views of the catalog's sleeping nodes, at the start.
func (fl *Fleet) restoreSleepers() {
	fl.mu.sleep = map[member.ID]reports.SleepRecord{}
	for id, r := range fl.Catalog.SleepRecords() {
		fl.mu.sleep[id] = r
		if _, err := member.ParseID(string(id)); err != nil || r.Asleep == nil {
			continue
		}
		r.ID = id
		fl.sleepLocked(r)
		data, err := datadir.ReadFile(fl.blocksPath(id), SleeperBlocksMax*int64(blockIDBytes))
		var s scheduler.Snapshot
		for ; len(data) >= blockIDBytes; data = data[blockIDBytes:] {
			s.Held = append(s.Held, scheduler.Held{ID: block.ID(data), Tiers: scheduler.TiersOf(scheduler.Disk)})
		}
		if err = cmp.Or(err, fl.mu.index.Replace(id, s)); err != nil && !errors.Is(err, os.ErrNotExist) {
			fl.env.Log.Warn("cannot read the block index of a sleeping node", "node", r.Asleep.Member.Name, "error", err)
		}
	}
}

// noteAwake ends the sleep of a node once gossip has it back and its new reports have arrived.
func (fl *Fleet) noteAwake(id member.ID) {
	fl.mu.Lock()
	r, v := fl.mu.sleep[id], fl.mu.views[id]
	reporting := r.Asleep != nil && v.gossiping() && v.sync.complete
	stillFalling := reporting && !r.Asleep.Presumed && v.epoch().Compare(r.Epoch) == 0
	if !reporting || stillFalling {
		fl.mu.Unlock()
		return
	}
	slept := v.load.Power == nil || r.Asleep.Load.Power == nil || v.load.Power.SleptSeconds != r.Asleep.Load.Power.SleptSeconds
	restarted := !v.heard.Started.Equal(r.Epoch.Started)
	if ms := proc.Milliseconds(fl.Sleepers.Remove(id, true)); ms > 0 && (slept || restarted) {
		r.WakeMs = (ms + cmp.Or(r.WakeMs, ms)) / 2
	}
	r.Epoch = v.epoch()
	m := fl.endSleepLocked(r)
	fl.mu.Unlock()
	fl.powerChanged(m)
}

func (v *view) gossiping() bool { return presence.Of(v.heard.State).Responds }

func (v *view) epoch() reports.Epoch { return reports.EpochOf(v.heard, &v.load) }

// endSleepLocked gives a sleeping node the status that gossip sees, and returns it.
func (fl *Fleet) endSleepLocked(r reports.SleepRecord) member.Member {
	v := fl.mu.views[r.ID]
	r.Asleep, v.mark = nil, scheduler.Mark{}
	fl.Sleepers.Remove(r.ID, v.gossiping())
	fl.recordLocked(r)
	fl.deriveLocked(v)
	return v.member
}

// sleepers passes on the records of absent nodes, if they have changed. Others speak for themselves.
func (t *teller) sleepers() error {
	fl := t.fleet
	var records []reports.SleepRecord
	fl.mu.Lock()
	if t.sleepNews != fl.mu.sleepNews {
		for id, r := range fl.mu.sleep {
			if v := fl.mu.views[id]; r.Asleep != nil || v == nil || !v.gossiping() {
				records = append(records, r)
			}
		}
	}
	t.sleepNews = fl.mu.sleepNews
	fl.mu.Unlock()
	for _, r := range records {
		data, err := json.Marshal(r)
		kind := byte(tellSleeper)
		if r.Asleep != nil && r.Asleep.Presumed { // older nodes would wait for a later epoch
			kind = tellPresumed
		}
		if err == nil {
			err = xfer.WriteMessage(t.stream, append([]byte{kind}, data...))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// learnSleeper takes a record that a peer has passed on, unless this node knows better.
func (fl *Fleet) learnSleeper(data []byte) error {
	var r reports.SleepRecord
	if err := json.Unmarshal(data, &r); err != nil {
		return err
	}
	if _, err := member.ParseID(string(r.ID)); err != nil || r.ID == member.ID(fl.env.ID) {
		return err
	}
	var changed member.Member
	fl.mu.Lock()
	own, v := fl.mu.sleep[r.ID], fl.mu.views[r.ID]
	order := r.Epoch.Compare(own.Epoch)
	r.WakeMs = cmp.Or(own.WakeMs, r.WakeMs)
	announced := r.Asleep != nil && !r.Asleep.Presumed
	stoppedSince := v == nil && own.ID != "" && order == 0
	seenAwake := v != nil && v.gossiping() || stoppedSince
	switch {
	case order < 0, order == 0 && own.Asleep != nil && !(announced && own.Asleep.Presumed):
	case v != nil && v.gossiping() && v.epoch().Compare(r.Epoch) > 0:
	case r.Asleep != nil && fl.Catalog.Departed(r.ID):
	case r.Asleep != nil && !announced && seenAwake:
	case r.Asleep != nil:
		fl.sleepLocked(r)
		changed = r.Asleep.Member
	case own.Asleep != nil:
		changed = fl.endSleepLocked(r)
	}
	fl.mu.Unlock()
	if changed.ID != "" {
		fl.powerChanged(changed)
	}
	return nil
}

// describePowerLocked adds what is known of a node's sleep to its status.
func (fl *Fleet) describePowerLocked(v *view, st *Member) {
	r, power := fl.mu.sleep[v.member.ID], cmp.Or(v.load.Power, &reports.Power{})
	st.SleptSeconds, st.WakeSeconds = power.SleptSeconds, r.WakeMs/1000
	if r.Asleep != nil {
		st.Memory, st.AsleepSeconds = nil, max(0, time.Since(v.member.Since).Seconds())
		st.SleptSeconds += st.AsleepSeconds
		st.Detail = "asleep for " + units.Seconds(st.AsleepSeconds)
	} else if power.Blocker != "" && v.member.Serves() {
		st.Detail = cmp.Or(st.Detail, "stays awake: "+power.Blocker)
	}
	if r.Asleep != nil && r.Asleep.Presumed {
		st.Detail = "silent for " + units.Seconds(st.AsleepSeconds) + ", so probably asleep"
	}
	if fl.Sleepers.Describe(&scheduler.Node{ID: v.member.ID}) {
		st.State = reports.StateWaking
	}
}

// resync reconnects to a peer that has just connected to this node, unless its reports arrive.
func (fl *Fleet) resync(id member.ID) {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	if v := fl.mu.views[id]; v != nil && !v.sync.complete && fl.env.Config.SleepAfter > 0 {
		v.sync.expect()
	}
}

// Resync reconnects all report streams at once, after this node has woken.
func (fl *Fleet) Resync() {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	for _, v := range fl.mu.views {
		v.sync.expect()
	}
}
