package quorum

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"tandem/atomicfile"
	"tandem/internal/platform"
)

const (
	mergeFile     = "merge.json"
	mergeVersion  = 1
	mergeBytesMax = 4 * snapshotBytesMax

	// droppedShownFor is how long Status reports an item that a merge dropped.
	droppedShownFor = 24 * time.Hour
)

// mergeJournal holds the committed state of clusters that this node has left, until
// each item has been carried over to its new cluster or reported as dropped.
type mergeJournal struct {
	path   string
	report atomic.Pointer[string] // for Status, which must not wait for the disk

	mu    sync.Mutex
	items []mergeItem // replaced as a whole
}

// journalFile is the format of mergeFile.
type journalFile struct {
	Version int         `json:"v"`
	Items   []mergeItem `json:"items"`
}

func decodeJournal(r io.Reader) ([]mergeItem, error) {
	var f journalFile
	if err := json.NewDecoder(io.LimitReader(r, mergeBytesMax)).Decode(&f); err != nil {
		return nil, err
	}
	if f.Version != mergeVersion {
		return nil, fmt.Errorf("unsupported version %d (supported: %d)", f.Version, mergeVersion)
	}
	for _, it := range f.Items {
		if err := it.Change.validate(); err != nil {
			return nil, err
		}
	}
	return f.Items, nil
}

// loadJournal reads the journal at startup. A damaged one is set aside.
func (q *Quorum) loadJournal() error {
	q.merges.path = filepath.Join(q.cfg.Dir, mergeFile)
	f, err := platform.Open(q.merges.path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer f.Close()
	if q.merges.items, err = decodeJournal(f); err == nil {
		return nil
	}
	where, asideErr := setAside(q.cfg.Dir, mergeFile)
	q.logger.Error("cannot read the state of this node's former cluster; check the settings, pins, assignments and revocations", "error", err, "where", where)
	return asideErr
}

func (j *mergeJournal) list() []mergeItem {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.items
}

// replace durably removes the items old and adds the items next, without duplicates.
func (j *mergeJournal) replace(old, next []mergeItem) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	replaced := map[string]bool{}
	for _, it := range slices.Concat(old, next) {
		replaced[it.id()] = true
	}
	items := slices.DeleteFunc(slices.Clone(j.items), func(it mergeItem) bool { return replaced[it.id()] })
	items = append(items, next...)
	if len(items) == 0 && len(j.items) == 0 {
		return nil
	}
	data, err := json.Marshal(journalFile{Version: mergeVersion, Items: items})
	if err == nil {
		err = atomicfile.Write(j.path, data, 0o600)
	}
	if err == nil {
		j.items = items
	}
	return err
}

// dropped describes what merges dropped, or is empty.
func (j *mergeJournal) dropped() string {
	if report := j.report.Load(); report != nil {
		return *report
	}
	return ""
}

// merge works through the journal until Close.
func (q *Quorum) merge() {
	ticker := q.cfg.Activity.NewTicker(q.cfg.Heartbeat / 2)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
		case <-q.ctx.Done():
			return
		}
		if !q.mergeFormers() {
			continue
		}
		items := q.merges.list()
		k, err := q.current()
		if len(items) == 0 || err != nil || !k.store.who().MayVote {
			continue // a node that may vote has all that was committed before it joined
		}
		if rest, changed := q.mergeRound(k, items); changed {
			if err := q.merges.replace(items, rest); err != nil {
				q.logger.Warn("cannot record the progress of a cluster merge", "error", err)
			}
		}
		report := droppedReport(q.merges.list(), k.fsm.shown.Load().state)
		q.merges.report.Store(&report)
	}
}

// mergeRound settles the items that it can and returns those that stay in the journal.
func (q *Quorum) mergeRound(k *core, items []mergeItem) (rest []mergeItem, changed bool) {
	current := k.store.who().realm
	commit := k.raft.CommitIndex()
	ready := k.leader() != "" && commit > 0 && k.raft.AppliedIndex() >= commit
	for _, it := range items {
		state := k.fsm.shown.Load().state
		present, _ := it.compare(state)
		pending := it.Dropped.IsZero()
		if present || it.From == current || !pending && time.Since(it.Dropped) > droppedShownFor {
			continue
		}
		if pending && ready {
			refusal, err := q.carryOver(it, state)
			switch {
			case err != nil:
				ready = false // retry in the next round
			case refusal == "":
				q.cfg.Logger.Info("carried over from this node's former cluster", "item", it.String(), "cluster", it.From.Cluster)
				continue
			default:
				q.cfg.Logger.Warn("a cluster merge dropped committed state", "item", it.describe(state), "cluster", it.From.Cluster, "reason", refusal)
				it.Dropped, changed = time.Now(), true
			}
		}
		rest = append(rest, it)
	}
	return rest, changed || len(rest) != len(items)
}

// carryOver commits an item in the current cluster, or returns why it must be dropped.
// An error is temporary.
func (q *Quorum) carryOver(it mergeItem, state State) (refusal string, err error) {
	if it.From.Cluster == state.ClusterID && it.Change.Revoke == "" {
		// The two share their history, so the item may have been undone on purpose. A
		// revocation is carried over even so: refusing a key is the safe error.
		return "the cluster was recovered from another node's state", nil
	}
	if _, conflict := it.compare(state); conflict {
		return "the cluster that this node joined has another value", nil
	}
	err = q.submit(q.ctx, command{Version: commandVersion, ID: it.id(), Change: &it.Change})
	if invalid, ok := errors.AsType[*InvalidError](err); ok {
		return invalid.Error(), nil
	}
	return "", err
}

// droppedReport is one sentence of at most reasonBytesMax bytes. Nodes that dropped the
// same items produce the same sentence.
func droppedReport(items []mergeItem, state State) string {
	var listed []string
	room, more := reasonBytesMax-200, 0
	for _, it := range items {
		text := it.describe(state)
		if it.Dropped.IsZero() || slices.Contains(listed, text) { // two former clusters may have had it
			continue
		}
		if len(text)+2 <= room {
			listed, room = append(listed, text), room-len(text)-2
		} else {
			more++
		}
	}
	if more > 0 {
		listed = append(listed, fmt.Sprintf("%d more (see the log of the node that joined)", more))
	}
	if len(listed) == 0 {
		return ""
	}
	return "a cluster merge dropped: " + strings.Join(listed, ", ") + "; apply again what you still need (shown for 24 hours)"
}
