package fleet

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/kvstore"
	"tandem/kvstore/block"
	"tandem/kvstore/prefix"
	"tandem/node/internal/catalog"
	"tandem/node/internal/contract"
	"tandem/node/internal/reports"
	"tandem/scheduler"
	"tandem/xfer"
)

// Service is the stream on which a node tells another one what it has and how
// busy it is, for as long as the stream lives.
const Service = "knowledge"

// Kinds of its messages: the first byte.
const (
	tellCards = 'c' // JSON list of models, whenever it changes
	tellLoad  = 'l' // JSON LoadReport
	tellNotes = 'n' // JSON notes, whenever they change
	tellIndex = 'i' // a message of the scheduler: events, or a part of a snapshot

	tellSleeper  = 's' // JSON SleepRecord of another node, whenever one changes
	tellPresumed = 'p' // the same, of a node that did not announce its sleep
	tellNews     = 'k' // JSON catalog.News, whenever it changes
)

// Pace and limits of what nodes tell each other.
const (
	ReportInterval    = 200 * time.Millisecond // between two reports while something changes
	loadSilence       = time.Second            // at most, even if nothing does, unless the cluster rests
	ModelListInterval = 3 * time.Second        // between two looks at the list of models, which reads folders
	changesMax        = 8192                   // blocks told at once
	tellMax           = 8 << 20                // bytes of one message: the cards of 10,000 models
	followMin         = 100 * time.Millisecond // before a lost stream is opened anew; doubles
	followMax         = 5 * time.Second
)

// Report is what a node has and does.
type Report struct {
	Cards, Load []byte // its model list and its LoadReport, as JSON
	Gist        []byte // of the LoadReport of an idle node
	Changes     []reports.MemoryChange
	GPUs        []reports.GPU
	Wake        *reports.Sleeper // see notes
}

// Reporter returns this node's Report.
type Reporter func() (Report, error)

// notes is the part of a report that rarely changes. Older nodes neither send nor read it.
type notes struct {
	Changes    []reports.MemoryChange `json:"changes,omitempty"`
	Missing    []contract.Model       `json:"missing,omitempty"` // models whose disk is absent
	Wake       *reports.Sleeper       `json:"wake,omitempty"`    // what it takes to wake a node with --sleep-after
	Tombstones []catalog.Tombstone    `json:"tombstones,omitempty"`

	Upstreams []contract.Upstream `json:"upstreams,omitempty"`
	GPUs      []reports.GPU       `json:"gpus,omitempty"`
	Addresses []netip.Addr        `json:"addresses,omitempty"` // at which its peer port listens
}

// ServeReports tells another node what this one has and does.
func (fl *Fleet) ServeReports(ctx context.Context, s *xfer.Stream, current Reporter) error {
	fl.env.Activity.Touch() // the peer may have replaced a connection that only pings find dead
	fl.Power.resync(s.Peer())
	t := &teller{fleet: fl, current: current, stream: s}
	if fl.cache != nil {
		if err := t.snapshot(ctx); err != nil {
			return err
		}
	}
	tick := fl.env.Activity.NewTicker(ReportInterval)
	defer tick.Stop()
	for {
		urgent, state := fl.urgent.next(), fl.env.Activity.State()
		if err := t.tell(ctx, state.Resting); err != nil {
			return err
		}
		if fl.Others() > 0 {
			tick.SetPeriod(ReportInterval)
		} else { // this node listens to itself, for its pages; while it computes alone, cores are dear
			tick.SetPeriod(loadSilence)
		}
		if state.Resting { // the end of a rest can wait for the next tick, but not its start
			state.Changed = nil
		}
		select {
		case <-tick.C:
		case <-state.Changed:
		case <-urgent:
		case <-fl.env.Stopping.Done():
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// teller is one such stream and what was told on it so far. Its origin is its own: it
// begins with a snapshot, and nothing is missing behind it.
type teller struct {
	fleet   *Fleet
	stream  *xfer.Stream
	current Reporter
	cards   []byte
	load    []byte
	gist    []byte
	notes   []byte
	told    time.Time // when load was
	feed    *scheduler.Feed
	last    uint64 // change of the store

	sleepNews uint64

	revision *uint64 // of the catalog; nil: nothing was told
	stored   notes   // the part of the notes that comes from the catalog
}

// due reports whether the load is to be sent.
func (t *teller) due(r Report, resting bool, now time.Time) bool {
	changed, silence := !bytes.Equal(r.Load, t.load), now.Sub(t.told)
	if resting && r.Gist != nil {
		return !bytes.Equal(r.Gist, t.gist) || changed && silence >= driftInterval
	}
	return changed || silence >= loadSilence
}

func (t *teller) tell(ctx context.Context, resting bool) error {
	report, err := t.current()
	if err != nil {
		return err
	}
	if err := t.sleepers(); err != nil {
		return err
	}
	cards, load := report.Cards, report.Load
	if err := t.news(); err != nil {
		return err
	}
	t.stored.Changes, t.stored.Wake, t.stored.Upstreams = report.Changes, report.Wake, t.fleet.OwnUpstreams()
	t.stored.GPUs = report.GPUs
	t.stored.Addresses = t.fleet.mesh.Paths.Own()
	notes, err := json.Marshal(t.stored)
	if err != nil {
		return err
	}
	if now := time.Now(); t.due(report, resting, now) {
		if err := xfer.WriteMessage(t.stream, append([]byte{tellLoad}, load...)); err != nil {
			return err
		}
		t.load, t.gist, t.told = load, report.Gist, now
	}
	if !bytes.Equal(notes, t.notes) {
		if err := xfer.WriteMessage(t.stream, append([]byte{tellNotes}, notes...)); err != nil {
			return err
		}
		t.notes = notes
	}
	if !bytes.Equal(cards, t.cards) { // last: who knows of a model by them knows where it is
		if err := xfer.WriteMessage(t.stream, append([]byte{tellCards}, cards...)); err != nil {
			return err
		}
		t.cards = cards
	}
	if t.fleet.cache == nil {
		return nil
	}
	return t.changes(ctx)
}

// snapshot tells all blocks that are held.
func (t *teller) snapshot(ctx context.Context) error {
	held, last, err := t.fleet.cache.Store.Held(ctx)
	if err != nil {
		return err
	}
	t.feed, t.last = scheduler.NewFeed(rand.Uint64()), last
	at := map[block.ID]int{}
	s := scheduler.Snapshot{Origin: t.feed.Origin()}
	for _, c := range held {
		i, ok := at[c.ID]
		if !ok {
			i = len(s.Held)
			at[c.ID] = i
			s.Held = append(s.Held, scheduler.Held{ID: c.ID})
		}
		s.Held[i].Tiers |= scheduler.TiersOf(tierOf(c.Tier))
	}
	for part := range s.Messages() {
		if err := xfer.WriteMessage(t.stream, append([]byte{tellIndex}, part...)); err != nil {
			return err
		}
	}
	return nil
}

func tierOf(t prefix.Tier) scheduler.Tier {
	if t == prefix.Disk {
		return scheduler.Disk
	}
	return scheduler.RAM
}

// changes tells what came and went since.
func (t *teller) changes(ctx context.Context) error {
	for {
		changes, last, ok := t.fleet.cache.Store.Changes(t.last, changesMax)
		if !ok {
			return t.snapshot(ctx)
		}
		if len(changes) == 0 {
			return nil
		}
		for from := 0; from < len(changes); {
			to := from + 1
			for to < len(changes) && changes[to].Tier == changes[from].Tier && changes[to].Present == changes[from].Present {
				to++
			}
			if err := t.events(changes[from:to]); err != nil {
				return err
			}
			from = to
		}
		t.last = last
	}
}

// events tells changes of one kind in one tier.
func (t *teller) events(changes []kvstore.Change) error {
	ids := make([]block.ID, len(changes))
	for i, c := range changes {
		ids[i] = c.ID
	}
	kind := scheduler.Removed
	if changes[0].Present {
		kind = scheduler.Stored
	}
	for _, e := range t.feed.Events(kind, tierOf(changes[0].Tier), ids) {
		if err := xfer.WriteMessage(t.stream, scheduler.AppendEvent([]byte{tellIndex}, e)); err != nil {
			return err
		}
	}
	return nil
}

// follow listens to what a node tells until ctx ends, whenever it can be reached.
func (fl *Fleet) follow(ctx context.Context, id member.ID, state *viewSync) {
	pause := followMin
	for ctx.Err() == nil {
		begin := time.Now()
		err := fl.listen(ctx, id)
		if ctx.Err() != nil {
			return
		}
		fl.mu.Lock()
		if v := fl.mu.views[id]; v != nil {
			v.loaded = v.reported(time.Now())
		}
		state.complete = false
		fl.notePeersLocked()
		fl.mu.Unlock()
		if time.Since(begin) > followMax {
			pause = followMin
		}
		fl.env.Log.Debug("peer state stream ended", "node", fl.Name(id), "error", err)
		select {
		case <-time.After(pause + rand.N(pause)):
			pause = min(2*pause, followMax)
		case <-state.reconnect:
			pause = followMin
		case <-ctx.Done():
		}
	}
}

// listen takes in what a node tells on one stream.
func (fl *Fleet) listen(ctx context.Context, id member.ID) error {
	s, err := fl.mesh.Link.OpenBound(ctx, id, Service)
	if err != nil {
		return err
	}
	defer s.Close()
	var snapshot scheduler.Assembly
	for {
		data, err := xfer.ReadMessage(s, tellMax)
		if err != nil {
			return err
		}
		if len(data) == 0 {
			return errors.New("an empty message")
		}
		switch data[0] {
		case tellSleeper, tellPresumed:
			err = fl.Power.learnSleeper(data[1:])
		case tellNews, tellNotes:
			err = fl.learnNews(id, data[0], data[1:])
		default:
			err = fl.learn(id, data[0], data[1:], &snapshot)
		}
		if err != nil {
			return err
		}
		fl.Power.noteAwake(id)
		if data[0] == tellCards {
			fl.Catalog.Save()
		}
		if data[0] == tellLoad && id == member.ID(fl.env.ID) { // at least once a second, except at rest
			fl.logMismatches()
		}
	}
}

// learn takes in one message.
func (fl *Fleet) learn(id member.ID, kind byte, data []byte, snapshot *scheduler.Assembly) error {
	now := time.Now()
	fl.mu.Lock()
	defer fl.mu.Unlock()
	v := fl.mu.views[id]
	if v == nil {
		return fmt.Errorf("node %s is no longer a member", id.Short())
	}
	v.good = now
	defer fl.notePeersLocked()
	switch kind {
	case tellCards:
		var cards []contract.Model
		if err := json.Unmarshal(data, &cards); err != nil {
			return err
		}
		v.cards, v.sync.complete = cards, true
		fl.cardsChangedLocked(v)
	case tellLoad:
		var load reports.LoadReport
		if err := json.Unmarshal(data, &load); err != nil {
			return err
		}
		v.load, v.loaded = load, now
		fl.fillGapsLocked()
		fl.Router.reportedLocked(id, &load, now)
	case tellIndex:
		return fl.learnIndex(id, data, snapshot)
	}
	return nil // what later versions tell besides
}

func (fl *Fleet) learnIndex(id member.ID, data []byte, snapshot *scheduler.Assembly) error {
	if scheduler.IsEvent(data) {
		e, err := scheduler.DecodeEvent(data)
		if err != nil {
			return err
		}
		return fl.mu.index.Apply(id, e)
	}
	s, complete, err := snapshot.Add(data)
	if err != nil || !complete {
		return err
	}
	fl.mu.views[id].sync.hasBlocks = len(s.Held) > 0
	return fl.mu.index.Replace(id, s)
}

// news tells what has changed in the catalog. It precedes the cards, so that a peer never takes a
// file for current that this node knows to be obsolete.
func (t *teller) news() error {
	revision := t.fleet.Catalog.Revision()
	if t.revision != nil && *t.revision == revision {
		return nil
	}
	news, missing := t.fleet.Catalog.News()
	t.revision, t.stored.Missing, t.stored.Tombstones = &revision, missing, news.Tombstones
	data, err := json.Marshal(news)
	if err != nil {
		return err
	}
	return xfer.WriteMessage(t.stream, append([]byte{tellNews}, data...))
}

// learnNews takes news or notes. Both name their tombstones alike.
func (fl *Fleet) learnNews(id member.ID, kind byte, data []byte) error {
	var news catalog.News
	var n notes
	if err := errors.Join(json.Unmarshal(data, &news), json.Unmarshal(data, &n)); err != nil {
		return err
	}
	if kind == tellNotes && id != member.ID(fl.env.ID) {
		fl.mesh.Paths.SetPeer(id, n.Addresses)
	}
	fl.mu.Lock()
	if v := fl.mu.views[id]; v != nil && kind == tellNotes {
		v.notes = n
		fl.cardsChangedLocked(v)
	}
	fl.mu.Unlock()
	fl.Catalog.Merge(news)
	return nil
}

func (fl *Fleet) cardsChangedLocked(v *view) {
	fl.fillGapsLocked()
	fl.Catalog.SetCards(v.member.ID, v.cards, v.notes.Missing, slices.Contains(v.load.Capabilities, reports.CapRecords))
}
