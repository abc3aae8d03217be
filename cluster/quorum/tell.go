package quorum

import (
	"fmt"
	"maps"
	"slices"
)

// tell calls watchers and keeps the records that follow the state, until Close. It may
// wait for a disk that stalls; nothing waits for it.
func (q *Quorum) tell() {
	ticker := q.cfg.Activity.NewTicker(q.cfg.Heartbeat)
	defer ticker.Stop()
	for {
		var flushed chan struct{}
		select {
		case flushed = <-q.flushes:
		case <-q.ctx.Done():
			return
		case <-ticker.C: // a record that could not be written is tried again
		case <-q.news:
			q.callWatchers()
		}
		if k, err := q.current(); err == nil {
			q.remember(k, k.fsm.shown.Load())
			if q.writeMemo(k) != nil { // it logs its error
				q.recordCommitInLog(k, k.fsm.shown.Load())
			}
		}
		if flushed != nil {
			close(flushed)
		}
	}
}

// memoKey tells memos apart.
type memoKey struct {
	realm
	changes uint64
	voters  string
}

// remember keeps in the identity what the machine has just made true.
func (q *Quorum) remember(k *core, shown *published) {
	id := k.store.who()
	let := shown.nodes[id.Self] == id.Incarnation && shown.state.ClusterID == id.Cluster && shown.state.Generation == id.Generation
	if shown.state.ClusterID == "" || shown.state.Changes < id.Changes || maps.Equal(id.Nodes, shown.nodes) && (id.MayVote || !let) {
		return
	}
	id.Nodes, id.Changes = shown.nodes, shown.state.Changes
	id.MayVote = id.MayVote || let
	if err := k.store.become(id); err != nil && q.ctx.Err() == nil {
		q.logger.Warn("cannot store the cluster membership", "error", err)
	}
	q.MembersChanged()
}

// recordCommitInLog stands in for a memo that cannot be written. On a full disk the log's file usually
// has free pages, so it accepts changes, which a restart without quorum must not undo.
func (q *Quorum) recordCommitInLog(k *core, shown *published) {
	id := k.store.who()
	if shown.state.Changes <= id.Changes {
		return
	}
	id.Nodes = shown.nodes
	id.Changes = shown.state.Changes
	if err := k.store.become(id); err != nil && q.ctx.Err() == nil {
		q.logger.Warn("cannot record the last changes as committed; after a restart they apply only once there is quorum", "error", err)
	}
}

// writeMemo brings the second record up to date.
func (q *Quorum) writeMemo(k *core) error {
	q.memo.Lock()
	defer q.memo.Unlock()
	shown := k.fsm.shown.Load()
	m := memo{Self: q.cfg.Self, realm: k.store.who().realm, Voters: k.voters(), Machine: shown.machine()}
	key := memoKey{m.realm, shown.state.Changes, fmt.Sprint(m.Voters)}
	if key == q.memo.written || shown.state.ClusterID == "" {
		return nil
	}
	if err := m.write(q.cfg.Dir); err != nil {
		q.logger.Warn("cannot write the backup record of the Raft state", "dir", q.cfg.Dir, "error", err)
		return err
	}
	q.memo.written = key
	return nil
}

// callWatchers gives each watcher the state, if it has not seen it.
func (q *Quorum) callWatchers() {
	q.watch.Lock()
	calls := slices.Collect(maps.Values(q.watch.calls))
	q.watch.Unlock()
	k, err := q.current()
	var shown *published
	if err == nil {
		shown = k.fsm.shown.Load()
	}
	for _, w := range calls {
		if shown == nil && w.seen != nil || w.seen != nil && w.seen == shown {
			continue
		}
		w.seen = shown
		w.call(q.State())
	}
}
