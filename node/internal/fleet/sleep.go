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

// Power keeps the records of which nodes sleep, and passes them on. It shares the lock of Fleet.
type Power struct {
	fleet *Fleet
	env   *proc.Env
	mesh  *mesh.Mesh
	mu    *state
}

// sleeperLocked is nil unless the node sleeps.
func (pw *Power) sleeperLocked(id member.ID) *reports.Sleeper { return pw.mu.sleep[id].Asleep }

// NoteSleep takes a node's announcement. blocks are the concatenated ids of its disk tier.
func (pw *Power) NoteSleep(s *reports.Sleeper, blocks []byte) {
	id := s.Member.ID
	s.Member.Since = time.Now()
	path := pw.blocksPath(id)
	err := platform.MkdirPrivate(filepath.Dir(path))
	if err == nil {
		err = datadir.WriteFile(path, blocks)
	}
	if err != nil {
		pw.env.Log.Warn("cannot save the block index of a sleeping node; placement will not know its cache after a restart", "node", s.Member.Name, "error", err)
	}
	pw.mu.Lock()
	pw.sleepLocked(reports.SleepRecord{ID: id, Epoch: reports.EpochOf(s.Member, &s.Load), Asleep: s, WakeMs: pw.mu.sleep[id].WakeMs})
	pw.mu.Unlock()
	pw.powerChanged(s.Member)
}

func (pw *Power) blocksPath(id member.ID) string {
	return filepath.Join(pw.env.Config.DataDir, sleeperBlocksDir, string(id))
}

// sleepLocked makes the announcement the node's view.
func (pw *Power) sleepLocked(r reports.SleepRecord) {
	s, v := r.Asleep, pw.fleet.viewLocked(r.ID)
	s.Member.ID, s.Member.State = r.ID, member.Sleeping
	v.member, v.cards, v.load, v.loaded = s.Member, s.Cards, s.Load, time.Now()
	v.notes.Upstreams = s.Upstreams
	pw.fleet.Sleepers.Add(s, r.WakeMs)
	pw.recordLocked(r)
	pw.fleet.deriveLocked(v)
	pw.fleet.cardsChangedLocked(v)
}

// presumeSleepLocked treats a node that has just failed as asleep, if it may sleep and can be woken.
func (pw *Power) presumeSleepLocked(v *view) bool {
	if v.notes.Wake == nil || !pw.fleet.Sleepers.CanWake(v.heard.Name, v.notes.Wake.NICs) {
		return false
	}
	s := *v.notes.Wake
	s.Member, s.Cards, s.Load, s.Presumed = v.heard, v.cards, v.load.AtRest(), true
	pw.sleepLocked(reports.SleepRecord{ID: v.heard.ID, Epoch: reports.EpochOf(v.heard, &v.load), Asleep: &s, WakeMs: pw.mu.sleep[v.heard.ID].WakeMs})
	return true
}

// recordLocked replaces the record of a node.
func (pw *Power) recordLocked(r reports.SleepRecord) {
	pw.mu.sleep[r.ID] = r
	pw.mu.sleepNews++
	sleepers := map[member.ID]mesh.Sleeper{}
	for id, r := range pw.mu.sleep {
		if r.Asleep != nil {
			sleepers[id] = mesh.Sleeper{Member: r.Asleep.Member, Announced: !r.Asleep.Presumed}
		} else if pw.mu.views[id] == nil && len(pw.mu.sleep) > scheduler.NodesMax {
			delete(pw.mu.sleep, id)
		}
	}
	pw.fleet.Catalog.SetSleepRecords(pw.mu.sleep)
	pw.mesh.SetSleepers(sleepers)
}

// powerChanged follows the start and the end of a sleep.
func (pw *Power) powerChanged(m member.Member) {
	if m.State != member.Sleeping {
		_ = os.Remove(pw.blocksPath(m.ID)) // a node that missed the announcement has none
	}
	pw.fleet.Catalog.Save()
	pw.fleet.ReportNow()
	pw.env.Events.Emit(reports.MemberEvent(m, string(m.State)))
}

// restoreSleepers makes views of the catalog's sleeping nodes, at the start.
func (pw *Power) restoreSleepers() {
	pw.mu.sleep = map[member.ID]reports.SleepRecord{}
	for id, r := range pw.fleet.Catalog.SleepRecords() {
		pw.mu.sleep[id] = r
		if _, err := member.ParseID(string(id)); err != nil || r.Asleep == nil {
			continue
		}
		r.ID = id
		pw.sleepLocked(r)
		data, err := datadir.ReadFile(pw.blocksPath(id), SleeperBlocksMax*int64(blockIDBytes))
		var s scheduler.Snapshot
		for ; len(data) >= blockIDBytes; data = data[blockIDBytes:] {
			s.Held = append(s.Held, scheduler.Held{ID: block.ID(data), Tiers: scheduler.TiersOf(scheduler.Disk)})
		}
		if err = cmp.Or(err, pw.mu.index.Replace(id, s)); err != nil && !errors.Is(err, os.ErrNotExist) {
			pw.env.Log.Warn("cannot read the block index of a sleeping node", "node", r.Asleep.Member.Name, "error", err)
		}
	}
}

// noteAwake ends the sleep of a node once gossip has it back and its new reports have arrived.
func (pw *Power) noteAwake(id member.ID) {
	pw.mu.Lock()
	r, v := pw.mu.sleep[id], pw.mu.views[id]
	reporting := r.Asleep != nil && v.gossiping() && v.sync.complete
	stillFalling := reporting && !r.Asleep.Presumed && v.epoch().Compare(r.Epoch) == 0
	if !reporting || stillFalling {
		pw.mu.Unlock()
		return
	}
	slept := v.load.Power == nil || r.Asleep.Load.Power == nil || v.load.Power.SleptSeconds != r.Asleep.Load.Power.SleptSeconds
	restarted := !v.heard.Started.Equal(r.Epoch.Started)
	if ms := proc.Milliseconds(pw.fleet.Sleepers.Remove(id, true)); ms > 0 && (slept || restarted) {
		r.WakeMs = (ms + cmp.Or(r.WakeMs, ms)) / 2
	}
	r.Epoch = v.epoch()
	m := pw.endSleepLocked(r)
	pw.mu.Unlock()
	pw.powerChanged(m)
}

func (v *view) gossiping() bool { return presence.Of(v.heard.State).Responds }

func (v *view) epoch() reports.Epoch { return reports.EpochOf(v.heard, &v.load) }

// endSleepLocked gives a sleeping node the status that gossip sees, and returns it.
func (pw *Power) endSleepLocked(r reports.SleepRecord) member.Member {
	v := pw.mu.views[r.ID]
	r.Asleep, v.mark = nil, scheduler.Mark{}
	pw.fleet.Sleepers.Remove(r.ID, v.gossiping())
	pw.recordLocked(r)
	pw.fleet.deriveLocked(v)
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
func (pw *Power) learnSleeper(data []byte) error {
	var r reports.SleepRecord
	if err := json.Unmarshal(data, &r); err != nil {
		return err
	}
	if _, err := member.ParseID(string(r.ID)); err != nil || r.ID == member.ID(pw.env.ID) {
		return err
	}
	var changed member.Member
	pw.mu.Lock()
	own, v := pw.mu.sleep[r.ID], pw.mu.views[r.ID]
	order := r.Epoch.Compare(own.Epoch)
	r.WakeMs = cmp.Or(own.WakeMs, r.WakeMs)
	announced := r.Asleep != nil && !r.Asleep.Presumed
	stoppedSince := v == nil && own.ID != "" && order == 0
	seenAwake := v != nil && v.gossiping() || stoppedSince
	switch {
	case order < 0, order == 0 && own.Asleep != nil && !(announced && own.Asleep.Presumed):
	case v != nil && v.gossiping() && v.epoch().Compare(r.Epoch) > 0:
	case r.Asleep != nil && pw.fleet.Catalog.Departed(r.ID):
	case r.Asleep != nil && !announced && seenAwake:
	case r.Asleep != nil:
		pw.sleepLocked(r)
		changed = r.Asleep.Member
	case own.Asleep != nil:
		changed = pw.endSleepLocked(r)
	}
	pw.mu.Unlock()
	if changed.ID != "" {
		pw.powerChanged(changed)
	}
	return nil
}

// describePowerLocked adds what is known of a node's sleep to its status.
func (pw *Power) describePowerLocked(v *view, st *Member) {
	r, power := pw.mu.sleep[v.member.ID], cmp.Or(v.load.Power, &reports.Power{})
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
	if pw.fleet.Sleepers.Describe(&scheduler.Node{ID: v.member.ID}) {
		st.State = reports.StateWaking
	}
}

// resync reconnects to a peer that has just connected to this node, unless its reports arrive.
func (pw *Power) resync(id member.ID) {
	pw.mu.Lock()
	defer pw.mu.Unlock()
	if v := pw.mu.views[id]; v != nil && !v.sync.complete && pw.env.Config.SleepAfter > 0 {
		v.sync.expect()
		pw.mu.reconnected = time.Now()
	}
}

// Resync reconnects all report streams at once, after this node has woken.
func (pw *Power) Resync() {
	pw.mu.Lock()
	defer pw.mu.Unlock()
	for _, v := range pw.mu.views {
		v.sync.expect()
	}
}
