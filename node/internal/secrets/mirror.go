package secrets

import (
	"context"
	"errors"
	"slices"
	"time"

	"tandem/cluster/quorum"
	"tandem/node/api"
)

// The Raft state mirrors the ledger for releases up to 0.4.0, which revoke and unrevoke there. Each
// revocation is committed together with a mark. A mark without its revocation proves that somebody ran
// `unrevoke`, because a rollback or a recovery loses both. No node removes a revocation by itself.

const (
	// proposeDelay is how long Raft must lack an entry before it is proposed, and the time between two
	// attempts. It lets the news of an `unrevoke` arrive, which Raft may have first.
	proposeDelay   = 2 * time.Second
	proposeTimeout = 3 * time.Second
)

// proposal is something that this node enforces and the Raft state lacks.
type proposal struct {
	quorum.Revocation        // without an id, it is committed without a mark
	adopt             bool   // Raft has the revocation, which only needs an id
	record            string // of a deleted key, instead of a revocation
}

// changes lists what to commit: the first one that the limits of the Raft state allow.
func (p proposal) changes() []quorum.Change {
	switch {
	case p.record != "":
		return []quorum.Change{quorum.DeleteAPIKey(p.record, quorum.APIKeyFingerprint(p.record)), quorum.DeleteAPIKey(p.record, "")}
	case p.adopt:
		// If it has been taken back meanwhile, the mark only lifts its own new id.
		return []quorum.Change{newRevocation(p.Key).Mark()}
	case p.ID == "":
		return []quorum.Change{{Revoke: p.Key}}
	}
	return []quorum.Change{p.Commit(), {Revoke: p.Key}}
}

// errRaftFull means that a proposal was committed in part or not at all, and that repeating it is useless.
var errRaftFull = errors.New("the Raft state is full")

func (r *Revocations) commit(ctx context.Context, p proposal) error {
	ctx, cancel := context.WithTimeout(ctx, proposeTimeout)
	defer cancel()
	var full error
	for _, change := range p.changes() {
		err := r.keyring.mesh.Quorum.Change(ctx, change)
		if err == nil {
			break
		}
		if _, invalid := errors.AsType[*quorum.InvalidError](err); !invalid {
			return err
		}
		full = errRaftFull
	}
	return full
}

// Wake makes Run look at the members, the ledger and the Raft state again. It does not block.
func (r *Revocations) Wake() {
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// Run keeps the ledger, the peers and the Raft state in step until the node stops. The mesh must be
// open. It sets a timer only while something is left to do.
func (r *Revocations) Run() {
	ctx := r.keyring.env.Stopping
	peers := peerLedgers{}
	refused := map[proposal]bool{} // by a full Raft state
	var waiting, due []proposal
	var timer <-chan time.Time
	for pause := retryMin; ; {
		err := errors.Join(r.exchangeAll(ctx, peers), r.dropObsoleteMarks(ctx), r.ensureSaved())
		missing := slices.DeleteFunc(r.proposals(peers), func(p proposal) bool { return refused[p] })
		r.propose(ctx, peers, slices.DeleteFunc(due, func(p proposal) bool { return !slices.Contains(missing, p) }), refused)
		due = nil
		switch {
		case len(missing) > 0 && len(waiting) == 0:
			waiting = missing
			timer = time.After(proposeDelay)
		case err != nil && timer == nil:
			r.keyring.env.Log.Debug("the revocations are not in step with the cluster yet", "error", err)
			timer = time.After(pause)
			pause = min(2*pause, retryMax)
		case err == nil:
			pause = retryMin
		}
		select {
		case <-r.wake:
		case <-timer:
			due = waiting
			waiting = nil
			timer = nil
		case <-ctx.Done():
			_ = r.ensureSaved() // the failure is in the log
			return
		}
	}
}

// propose stops at the first failure.
func (r *Revocations) propose(ctx context.Context, peers peerLedgers, due []proposal, refused map[proposal]bool) {
	for i, p := range due {
		if !r.keyring.mesh.Quorum.Status().HasQuorum {
			r.tellOlderPeers(ctx, peers, due[i:])
			return
		}
		err := r.commit(ctx, p)
		if errors.Is(err, errRaftFull) {
			refused[p] = true
			r.tellOlderPeers(ctx, peers, due[i:i+1])
		} else if err != nil {
			r.tellOlderPeers(ctx, peers, due[i:])
			return
		}
	}
}

// proposals moves what it can from Former to the ledger, and lists what the Raft state lacks.
func (r *Revocations) proposals(peers peerLedgers) (missing []proposal) {
	state := r.keyring.mesh.Quorum.State()
	r.keyring.Store.Sync() // so that a key that this state deletes is no longer known
	known := r.keyring.api.KeyIDs()
	// Any other text may be a key that an early release stored, and the ledger would spread it.
	isID := func(key string) bool { return known[key] || len(key) < api.MinKey }
	r.edit(func(k *revokedKeys) {
		for _, key := range k.Former {
			if isID(key) {
				k.Ledger = k.Ledger.revoke(newRevocation(key))
			}
		}
	})
	k, _ := r.current()
	marked := state.MarkedRevocations()
	for _, revocation := range k.Ledger.Revoked {
		if !slices.Contains(marked, revocation) {
			missing = append(missing, proposal{Revocation: revocation})
		}
	}
	for _, record := range state.APIKeys() {
		if k.Ledger.deletes(quorum.APIKeyFingerprint(record)) {
			missing = append(missing, proposal{record: record})
		}
	}
	for _, key := range k.Former {
		if !state.Revokes(key) {
			missing = append(missing, proposal{Revocation: quorum.Revocation{Key: key}})
		}
	}
	for id, peer := range peers {
		if peer.support == noRevokeService {
			return missing // it may count each mark as a pinned prefix
		}
		if peer.support == hasLedger && string(id) < r.keyring.env.ID {
			return missing // that node adopts them, so that each gets one mark
		}
	}
	for _, key := range state.UnmarkedRevocations() {
		if isID(key) && !k.Ledger.revokes(key) {
			missing = append(missing, proposal{Revocation: quorum.Revocation{Key: key}, adopt: true})
		}
	}
	return missing
}

// dropObsoleteMarks follows each `unrevoke` in the Raft state, and removes the marks of revocations that
// a later one has replaced.
func (r *Revocations) dropObsoleteMarks(ctx context.Context) error {
	q := r.keyring.mesh.Quorum
	state, l := q.State(), r.ledger()
	marked := state.MarkedRevocations()
	var obsolete []quorum.Revocation
	for _, m := range marked {
		replaced := l.lifts(m) && slices.ContainsFunc(l.of(m.Key), func(later quorum.Revocation) bool { return slices.Contains(marked, later) })
		if replaced || !state.Revokes(m.Key) {
			obsolete = append(obsolete, m)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, proposeTimeout)
	defer cancel()
	return r.unmarkAndLift(ctx, obsolete)
}

// unmarkAndLift removes each mark first. A lifted mark that stayed would hide an older node's next
// revocation of that key.
func (r *Revocations) unmarkAndLift(ctx context.Context, revocations []quorum.Revocation) error {
	for _, revocation := range revocations {
		if err := r.keyring.mesh.Quorum.Change(ctx, revocation.Unmark()); err != nil {
			return err
		}
		r.edit(func(k *revokedKeys) { k.Ledger = k.Ledger.lift([]quorum.Revocation{revocation}) })
	}
	return nil
}
