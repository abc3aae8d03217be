package fleet

import (
	"cmp"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/internal/platform"
	"tandem/internal/units"
	"tandem/kvstore/block"
	"tandem/node/internal/contract"
	"tandem/node/internal/datadir"
	"tandem/node/internal/hostpower"
	"tandem/node/internal/runner"
	"tandem/node/models"
	"tandem/scheduler"
	"tandem/xfer"
)

// A node announces its sleep to the peers that are awake. They keep its view as it was then, store
// it in the catalog, and pass it on to nodes that missed the announcement. The node counts as
// sleeping until it reports from a later epoch.

// CapSleep is the capability of a node that takes announcements of sleep, and wakes others.
const CapSleep = "sleep"

const (
	// SleeperBytesMax bounds a Sleeper as JSON, so that it fits in a report message.
	SleeperBytesMax = tellMax / 2
	// SleeperBlocksMax bounds the block ids that are stored for one sleeping node.
	SleeperBlocksMax = 1 << 17
	sleeperBlocksDir = "sleepers"
	blockIDBytes     = len(block.ID{})
)

// Power is reported by a node with --sleep-after.
type Power struct {
	Wakes        int     `json:"wakes"` // since its start, counting announcements that it took back
	SleptSeconds float64 `json:"slept_seconds,omitempty"`
	Blocker      string  `json:"blocker,omitempty"` // why it is idle but awake
}

// Sleeper is what a node announces.
type Sleeper struct {
	Member member.Member    `json:"member"`
	Cards  []contract.Model `json:"cards"`
	Load   LoadReport       `json:"load"`
	NICs   []hostpower.NIC  `json:"nics,omitempty"`
	// Stages are the digests of the pipelines in whose last plan it has a stage.
	Stages      []string                     `json:"stages,omitempty"`
	Definitions map[string]models.Definition `json:"definitions,omitempty"` // by model name
	Upstreams   []contract.Upstream          `json:"upstreams,omitempty"`
}

// epoch orders the waking periods of one node, by that node's clock alone.
type epoch struct {
	Started time.Time `json:"started"`
	Wakes   int       `json:"wakes"`
}

func epochOf(m member.Member, load *LoadReport) epoch {
	return epoch{m.Started, cmp.Or(load.Power, &Power{}).Wakes}
}

func (e epoch) compare(o epoch) int {
	return cmp.Or(e.Started.Compare(o.Started), cmp.Compare(e.Wakes, o.Wakes))
}

// sleepRecord is the last news of a node that has slept.
type sleepRecord struct {
	ID     member.ID `json:"id"`
	Epoch  epoch     `json:"epoch"`
	Asleep *Sleeper  `json:"asleep,omitempty"` // nil: it has woken, or was removed
	WakeMs float64   `json:"wake_ms,omitempty"`
}

// sleeperLocked is nil unless the node sleeps.
func (fl *Fleet) sleeperLocked(id member.ID) *Sleeper { return fl.mu.catalog.Sleep[id].Asleep }

// NoteSleep takes a node's announcement. blocks are the concatenated ids of its disk tier.
func (fl *Fleet) NoteSleep(s *Sleeper, blocks []byte) {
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
	fl.sleepLocked(sleepRecord{ID: id, Epoch: epochOf(s.Member, &s.Load), Asleep: s, WakeMs: fl.mu.catalog.Sleep[id].WakeMs})
	fl.catalogLocked(fl.mu.views[id])
	fl.mu.Unlock()
	fl.powerChanged(s.Member)
}

func (fl *Fleet) blocksPath(id member.ID) string {
	return filepath.Join(fl.env.Config.DataDir, sleeperBlocksDir, string(id))
}

// sleepLocked makes the announcement the node's view.
func (fl *Fleet) sleepLocked(r sleepRecord) {
	s, v := r.Asleep, fl.viewLocked(r.ID)
	s.Member.ID, s.Member.State = r.ID, member.Sleeping
	v.member, v.cards, v.load, v.loaded, v.wakeFailed = s.Member, s.Cards, s.Load, time.Now(), time.Time{}
	v.notes.Upstreams = s.Upstreams
	fl.mu.sleeps++
	fl.recordLocked(r)
}

// recordLocked replaces the record of a node.
func (fl *Fleet) recordLocked(r sleepRecord) {
	if fl.mu.catalog.Sleep == nil {
		fl.mu.catalog.Sleep = map[member.ID]sleepRecord{}
	}
	fl.mu.catalog.Sleep[r.ID] = r
	fl.mu.sleepNews++
	sleepers := map[member.ID]member.Member{}
	for id, r := range fl.mu.catalog.Sleep {
		if r.Asleep != nil {
			sleepers[id] = r.Asleep.Member
		} else if fl.mu.views[id] == nil && !fl.remembers(id) && len(fl.mu.catalog.Sleep) > scheduler.NodesMax {
			delete(fl.mu.catalog.Sleep, id)
		}
	}
	fl.mesh.SetSleepers(sleepers)
	fl.notePeersLocked()
}

// powerChanged follows the start and the end of a sleep.
func (fl *Fleet) powerChanged(m member.Member) {
	if m.State != member.Sleeping {
		_ = os.Remove(fl.blocksPath(m.ID)) // a node that missed the announcement has none
	}
	fl.saveCatalog()
	fl.ReportNow()
	fl.env.Events.Emit(memberEvent(m, string(m.State)))
}

// restoreSleepers makes views of the catalog's sleeping nodes, at the start.
func (fl *Fleet) restoreSleepers() {
	for id, r := range fl.mu.catalog.Sleep {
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
	r, v := fl.mu.catalog.Sleep[id], fl.mu.views[id]
	if r.Asleep == nil || !v.gossiping() || !v.sync.complete || epochOf(v.heard, &v.load).compare(r.Epoch) == 0 {
		fl.mu.Unlock()
		return
	}
	r.WakeMs = v.measureWake(r)
	r.Epoch = epochOf(v.heard, &v.load)
	m := fl.endSleepLocked(r)
	fl.mu.Unlock()
	fl.powerChanged(m)
}

func (v *view) gossiping() bool {
	return v.heard.State == member.Alive || v.heard.State == member.Draining
}

// endSleepLocked gives a sleeping node the state that gossip sees, and returns it.
func (fl *Fleet) endSleepLocked(r sleepRecord) member.Member {
	v := fl.mu.views[r.ID]
	if v.member = v.heard; v.heard.State == "" {
		v.member = fl.sleeperLocked(r.ID).Member
		v.member.State = member.Left
	}
	r.Asleep, v.wakeFailed, v.mark = nil, time.Time{}, scheduler.Mark{}
	fl.recordLocked(r)
	fl.catalogLocked(v)
	if v.gossiping() {
		v.endWake(nil)
		return v.member
	}
	v.endWake(errNotWoken(v.member.Name, "is no longer in the cluster"))
	if fl.mu.index.Forget(r.ID); v.member.State == member.Left {
		fl.dropLocked(v)
	}
	return v.member
}

// forgetSleep ends the sleep of a node that was removed.
func (fl *Fleet) forgetSleep(id member.ID) {
	fl.mu.Lock()
	r := fl.mu.catalog.Sleep[id]
	if r.Asleep == nil {
		fl.mu.Unlock()
		return
	}
	r.Epoch.Wakes++ // outdates the records of the other nodes
	m := fl.endSleepLocked(r)
	fl.mu.Unlock()
	fl.powerChanged(m)
}

// sleepers passes on the records of absent nodes, if they have changed. Others speak for themselves.
func (t *teller) sleepers() error {
	fl := t.fleet
	var records []sleepRecord
	fl.mu.Lock()
	if t.sleepNews != fl.mu.sleepNews {
		for id, r := range fl.mu.catalog.Sleep {
			if v := fl.mu.views[id]; r.Asleep != nil || v == nil || !v.gossiping() {
				records = append(records, r)
			}
		}
	}
	t.sleepNews = fl.mu.sleepNews
	fl.mu.Unlock()
	for _, r := range records {
		data, err := json.Marshal(r)
		if err == nil {
			err = xfer.WriteMessage(t.stream, append([]byte{tellSleeper}, data...))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// learnSleeper takes a record that a peer has passed on, unless this node knows better.
func (fl *Fleet) learnSleeper(data []byte) error {
	var r sleepRecord
	if err := json.Unmarshal(data, &r); err != nil {
		return err
	}
	if _, err := member.ParseID(string(r.ID)); err != nil || r.ID == member.ID(fl.env.ID) {
		return err
	}
	var changed member.Member
	fl.mu.Lock()
	own, v := fl.mu.catalog.Sleep[r.ID], fl.mu.views[r.ID]
	order := r.Epoch.compare(own.Epoch)
	r.WakeMs = cmp.Or(own.WakeMs, r.WakeMs)
	switch {
	case order < 0 || order == 0 && own.Asleep != nil:
	case v != nil && v.gossiping() && epochOf(v.heard, &v.load).compare(r.Epoch) > 0:
	case r.Asleep != nil:
		fl.sleepLocked(r)
		fl.catalogLocked(fl.mu.views[r.ID])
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

// SleepingHolders are the sleeping nodes that have a model, or without a digest its name. Those that
// should wake soonest come first.
func (fl *Fleet) SleepingHolders(m runner.Target) []member.ID {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	return fl.sleepersLocked(func(s *Sleeper) bool { return s.has(m) })
}

func (s *Sleeper) has(m runner.Target) bool {
	return slices.ContainsFunc(s.Cards, func(c contract.Model) bool {
		return m.Digest != "" && c.Digest == m.Digest || m.Digest == "" && !m.Local && SameName(c.Name, m.Name)
	})
}

func (fl *Fleet) sleepersLocked(match func(*Sleeper) bool) (ids []member.ID) {
	for id, r := range fl.mu.catalog.Sleep {
		if r.Asleep != nil && match(r.Asleep) {
			ids = append(ids, id)
		}
	}
	slices.SortFunc(ids, func(a, b member.ID) int {
		return cmp.Or(fl.mu.views[a].wakeFailed.Compare(fl.mu.views[b].wakeFailed), cmp.Compare(fl.wakeMsLocked(a), fl.wakeMsLocked(b)), cmp.Compare(a, b))
	})
	return ids
}

// Asleep reports whether a node sleeps.
func (fl *Fleet) Asleep(id member.ID) bool {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	return fl.sleeperLocked(id) != nil
}

// SleepingDefinition is the definition of a model as its node announced it.
func (fl *Fleet) SleepingDefinition(id member.ID, name string) (d models.Definition, asleep bool) {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	s := fl.sleeperLocked(id)
	if s == nil {
		return d, false
	}
	return s.Definitions[BareName(name)], true
}

// describePowerLocked adds what is known of a node's sleep to its status.
func (fl *Fleet) describePowerLocked(v *view, st *Member) {
	r, power := fl.mu.catalog.Sleep[v.member.ID], cmp.Or(v.load.Power, &Power{})
	st.SleptSeconds, st.WakeSeconds = power.SleptSeconds, r.WakeMs/1000
	if r.Asleep != nil {
		st.Memory, st.AsleepSeconds = nil, max(0, time.Since(v.member.Since).Seconds())
		st.SleptSeconds += st.AsleepSeconds
		st.Detail = "asleep for " + units.Seconds(st.AsleepSeconds)
	} else if power.Blocker != "" && v.member.Serves() {
		st.Detail = cmp.Or(st.Detail, "stays awake: "+power.Blocker)
	}
	if v.waking != nil {
		st.State = StateWaking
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
