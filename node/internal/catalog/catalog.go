// Package catalog knows which nodes belong to the cluster and which models each has, also while
// it is away. It decides which file a name means, and carries updates, deletions and removals to
// the nodes that missed them. It needs no quorum: nodes merge each other's News.
package catalog

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"sync"
	"time"

	"tandem/cluster/member"
	"tandem/internal/presence"
	"tandem/node/internal/contract"
	"tandem/node/internal/datadir"
	"tandem/node/internal/reports"
	"tandem/node/models/builtin"
)

const (
	fileName     = "catalog.json"
	fileVersion  = 1
	fileBytesMax = 32 << 20
	nodesMax     = 256 // that are remembered
	recordsMax   = 256 // of each kind; the oldest go first
)

// Options are what a Catalog knows of its node.
type Options struct {
	Self member.Member // its ID and Name
	Dir  string        // "": nothing is stored
	Log  *slog.Logger
	Now  func() time.Time // the wall clock
	// Cluster names the cluster's secret. SameCluster reports whether an earlier name is that of
	// this cluster; what was stored in another one is dropped.
	Cluster     string
	SameCluster func(string) bool
	// Changed is called after a change of News, without a lock. gone are the nodes that were just
	// found to be removed or reinstalled.
	Changed func(gone []member.ID)
}

// Catalog is safe for concurrent use, and calls nothing but Options.Changed.
type Catalog struct {
	o Options

	saving  sync.Mutex // locked before mu
	saved   []byte
	unsaved error // of the last Save

	mu sync.Mutex
	stored
	live     map[member.ID]*listed // including this node
	removing map[string]time.Time  // by name: Requested of the model that MarkRemoved was given in this run
	revision uint64                // counts the changes of News
}

// stored is the file.
type stored struct {
	Version int                   `json:"version"`
	Cluster string                `json:"cluster,omitempty"`
	Nodes   map[member.ID]holding `json:"nodes,omitempty"` // without this one
	Own     []OwnModel            `json:"own,omitempty"`
	Records
	Sleep map[member.ID]reports.SleepRecord `json:"sleep,omitempty"`
	// Former are the pulled models of reinstalled nodes, which return if only a volume was missing.
	Former []contract.Model `json:"former,omitempty"`
	choices
}

// holding is a peer as it was last heard of.
type holding struct {
	Name    string           `json:"name"`
	Peer    string           `json:"peer,omitempty"` // its address; "" if release 0.3.0 stored it
	Started time.Time        `json:"started"`
	Models  []contract.Model `json:"models"`
	Follows bool             `json:"follows,omitempty"` // its release applies Records
}

// listed is the current state of a node.
type listed struct {
	member.Member
	cards   []contract.Model // nil until it has reported
	byName  map[string][]int // indexes into cards, by key
	missing []contract.Model // whose disk is absent
}

// lists reports whether the node's own cards count. n may be nil.
func (n *listed) lists() bool {
	return n != nil && n.cards != nil && presence.Of(n.State).ListsModels
}

func (n *listed) responds() bool { return n != nil && presence.Of(n.State).Responds }

// OwnModel is a model of this node, and where its file is.
type OwnModel struct {
	Card    contract.Model `json:"card"`
	Path    string         `json:"path"`
	Missing bool           `json:"missing,omitempty"` // its disk is absent
}

// Open starts empty if the stored catalog is unusable: reports fill it again.
func Open(o Options) *Catalog {
	c := &Catalog{o: o, live: map[member.ID]*listed{}, removing: map[string]time.Time{}}
	if err := c.read(); err != nil && !errors.Is(err, os.ErrNotExist) {
		c.stored = stored{}
		o.Log.Warn("cannot read the list of known models; those of absent nodes are unknown until they return", "file", c.path(), "error", err)
	}
	if c.Cluster != "" && !o.SameCluster(c.Cluster) {
		c.stored = stored{Own: c.Own, choices: c.choices}
	}
	c.Version, c.Cluster = fileVersion, o.Cluster
	if c.Nodes == nil {
		c.Nodes = map[member.ID]holding{}
	}
	c.adoptDeletionsLocked()
	c.adoptRemovalsLocked()
	return c
}

func (c *Catalog) path() string { return filepath.Join(c.o.Dir, fileName) }

func (c *Catalog) read() (err error) {
	if c.o.Dir == "" {
		return nil
	}
	if c.saved, err = datadir.ReadFile(c.path(), fileBytesMax); err != nil {
		return err
	}
	if err := json.Unmarshal(c.saved, &c.stored); err != nil {
		return err
	}
	if c.Version != fileVersion {
		return fmt.Errorf("unsupported version %d", c.Version)
	}
	return nil
}

// Save writes the catalog if it has changed.
func (c *Catalog) Save() {
	c.saving.Lock()
	defer c.saving.Unlock()
	c.mu.Lock()
	data, err := json.Marshal(c.stored)
	c.mu.Unlock()
	if err == nil && c.o.Dir != "" && !bytes.Equal(data, c.saved) {
		err = datadir.WriteFile(c.path(), data)
	}
	if err == nil {
		c.saved = data
	} else if c.unsaved == nil {
		c.o.Log.Warn("cannot save the list of known models; until that succeeds, those of absent nodes are unknown after a restart", "error", err)
	}
	c.unsaved = err
}

// RetrySave repeats a Save that has failed, and returns why the file is still out of date.
func (c *Catalog) RetrySave() error {
	if c.saveError() != nil {
		c.Save()
	}
	return c.saveError()
}

func (c *Catalog) saveError() error {
	c.saving.Lock()
	defer c.saving.Unlock()
	return c.unsaved
}

// edit makes a change under the lock, which returns whether News has changed.
func (c *Catalog) edit(change func() bool) {
	c.mu.Lock()
	changed := change()
	gone := c.dropGoneLocked()
	if changed || gone != nil {
		c.revision++
	}
	c.mu.Unlock()
	if changed || gone != nil {
		c.Save()
		c.o.Changed(gone)
	}
}

// SetStatus records the status of a node. It does not call Options.Changed; call Settle afterwards.
func (c *Catalog) SetStatus(m member.Member) {
	c.mu.Lock()
	defer c.mu.Unlock()
	n := c.liveLocked(m.ID)
	if presence.Of(n.State) != presence.Of(m.State) {
		c.revision++
	}
	n.Member = m
	if m.State == member.Left {
		delete(c.live, m.ID)
	}
	if n.responds() {
		c.Gone = slices.DeleteFunc(c.Gone, func(d Departure) bool { return d.Node == m.ID })
	}
	c.rememberLocked(n)
}

// SetCards records the models that a node lists. Like SetStatus, it does not call Options.Changed.
func (c *Catalog) SetCards(id member.ID, cards, missing []contract.Model, follows bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	n := c.liveLocked(id)
	n.cards, n.missing, n.byName = cards, missing, map[string][]int{}
	for i := range cards {
		n.byName[key(cards[i].Name)] = append(n.byName[key(cards[i].Name)], i)
	}
	c.rememberLocked(n)
	if h, known := c.Nodes[id]; known && cards != nil {
		h.Follows = follows
		c.Nodes[id] = h
	}
}

func (c *Catalog) liveLocked(id member.ID) *listed {
	if c.live[id] == nil {
		c.live[id] = &listed{Member: member.Member{ID: id}}
	}
	return c.live[id]
}

// rememberLocked keeps what a present peer has, for when it is away.
func (c *Catalog) rememberLocked(n *listed) {
	if n.ID == c.o.Self.ID || !presence.Of(n.State).ListsModels {
		return
	}
	h := c.Nodes[n.ID]
	h.Name, h.Started = n.Name, n.Started
	if len(n.Peer) > 0 {
		h.Peer = n.Peer[0]
	}
	if n.cards != nil {
		h.Models = nil
		c.Tombstones = slices.DeleteFunc(c.Tombstones, func(t Tombstone) bool { return t.Node == n.ID })
	}
	for _, card := range slices.Concat(n.cards, n.missing) {
		if card.Name != builtin.Name && n.cards != nil {
			h.Models = append(h.Models, remembered(card))
		}
	}
	c.Nodes[n.ID] = h
}

// remembered is a card without what changes while the file stays the same.
func remembered(c contract.Model) contract.Model {
	c.Loaded, c.Default, c.Memory, c.ContextLength = false, false, 0, 0
	c.FastContext, c.FastContextQ8 = 0, 0
	return c
}

// OwnModels is what SetOwnModels was last given, in this run or an earlier one.
func (c *Catalog) OwnModels() []OwnModel {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.Own)
}

// SetOwnModels records this node's models. A name whose file has changed is an update, whichever
// program made it.
func (c *Catalog) SetOwnModels(own []OwnModel) {
	c.edit(func() (changed bool) {
		before := make(map[string]contract.Model, len(c.Own))
		for _, m := range c.Own {
			before[key(m.Card.Name)] = m.Card
		}
		for i := range own {
			card, last := remembered(own[i].Card), before[key(own[i].Card.Name)]
			switch {
			case card.Digest == "" && last.Digest != "": // until it is hashed
				card = last
			case card.Digest != last.Digest:
				c.noteUpdateLocked(card, last)
			}
			c.readmitLocked(card)
			own[i].Card = card
		}
		changed = !reflect.DeepEqual(own, c.Own)
		c.Own = own
		return changed
	})
}

// SleepRecords is what SetSleepRecords was last given, in this run or an earlier one.
func (c *Catalog) SleepRecords() map[member.ID]reports.SleepRecord {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.Sleep)
}

// SetSleepRecords keeps the last news of the nodes that have slept, from the next Save on.
func (c *Catalog) SetSleepRecords(records map[member.ID]reports.SleepRecord) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.Sleep = maps.Clone(records)
}
