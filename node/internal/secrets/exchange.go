package secrets

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"tandem/cluster/member"
	"tandem/cluster/quorum"
	"tandem/internal/presence"
	"tandem/node/internal/contract"
	"tandem/node/internal/rpc"
	"tandem/xfer"
)

// Refusing a key is always safe, so it needs no quorum. Two nodes merge their ledgers whenever they
// meet, and whenever one of them changes.

// RevokeService merges ledgers. With older nodes it carries the revocations that wait for quorum.
const RevokeService = "revoke"

const exchangeTimeout = 3 * time.Second

// revokeCall with a Ledger is answered with the merged ledger. Any other call is answered with true,
// as is every call to a release up to 0.4.0.
type revokeCall struct {
	Ledger  *ledger  `json:"ledger,omitempty"`
	Keys    []string `json:"keys"`
	Deleted []string `json:"deleted,omitempty"` // records
}

// ledgerReply is the merged ledger.
type ledgerReply struct {
	ledger
	Unsaved string `json:"unsaved,omitempty"` // why it is only in memory; release 0.5.0 does not say
}

// peerLedgers has an entry for each responding peer with which an exchange has succeeded.
type peerLedgers map[member.ID]peerLedger

type peerLedger struct {
	started, since time.Time // see member.Member
	version        uint64    // of this node's ledger, which the peer has
	support        ledgerSupport
	told           []proposal // if it has no ledger
	unsaved        string     // see ledgerReply
}

// ledgerSupport is what a peer's release makes of RevokeService.
type ledgerSupport int

const (
	noRevokeService ledgerSupport = iota
	takesUncommitted
	hasLedger
)

// Serve is the peer's side of RevokeService.
func (r *Revocations) Serve(_ context.Context, s *xfer.Stream) error {
	var call revokeCall
	if err := errors.Join(s.SetDeadline(time.Now().Add(exchangeTimeout)), rpc.ReadJSON(s, ledgerBytesMax, &call)); err != nil {
		return err
	}
	if call.Ledger != nil {
		r.learn(*call.Ledger)
		_ = r.ensureSaved() // the reply has the cause
		return rpc.WriteJSON(s, ledgerReply{r.ledger(), r.unsavedCause()})
	}
	if err := r.learnFromOlderPeer(call); err != nil {
		return err
	}
	return rpc.WriteJSON(s, true)
}

func (r *Revocations) learnFromOlderPeer(call revokeCall) (err error) {
	deleted := deletionsOf(call.Deleted)
	r.learn(deleted)
	keys := slices.DeleteFunc(call.Keys, func(key string) bool { return slices.Contains(deleted.Deleted, key) })
	r.edit(func(k *revokedKeys) {
		if len(k.Former)+len(keys) > 2*formerMax { // the peer repeats its whole list
			err = contract.Busy(http.StatusServiceUnavailable, time.Minute, "%d revocations already wait for quorum; restore it, or run `tandem cluster recover`", len(k.Former))
			return
		}
		k.Former = slices.Concat(k.Former, keys)
	})
	return err
}

// exchangeAll merges ledgers with the responding peers that may lack something, and updates peers.
func (r *Revocations) exchangeAll(ctx context.Context, peers peerLedgers) error {
	ctx, cancel := context.WithTimeout(ctx, exchangeTimeout)
	defer cancel()
	members := slices.DeleteFunc(r.keyring.mesh.Gossip.Members(), func(m member.Member) bool {
		return string(m.ID) == r.keyring.env.ID || !presence.Of(m.State).Responds
	})
	_, version := r.current()
	results := make([]peerLedger, len(members))
	errs := make([]error, len(members))
	var calls sync.WaitGroup
	for i, m := range members {
		last, known := peers[m.ID]
		if known && last.started.Equal(m.Started) && last.since.Equal(m.Since) && (last.support != hasLedger || last.version == version) {
			results[i] = last
			continue
		}
		results[i] = peerLedger{started: m.Started, since: m.Since, version: version}
		calls.Go(func() { results[i].support, results[i].unsaved, errs[i] = r.exchange(ctx, m.ID) })
	}
	calls.Wait()
	clear(peers)
	for i, m := range members {
		if errs[i] == nil {
			peers[m.ID] = results[i]
		} else {
			errs[i] = fmt.Errorf("%s: %w", m.Name, errs[i])
		}
	}
	return errors.Join(errs...)
}

// exchange asks before it sends, because a ledger can be larger than an older node accepts.
func (r *Revocations) exchange(ctx context.Context, peer member.ID) (_ ledgerSupport, unsaved string, _ error) {
	link := r.keyring.mesh.Link
	var response json.RawMessage
	err := rpc.Call(ctx, link, peer, RevokeService, revokeCall{Ledger: &ledger{}}, &response, ledgerBytesMax)
	if remote, ok := errors.AsType[*xfer.RemoteError](err); ok && remote.Code == xfer.CodeNoService {
		return noRevokeService, "", nil
	}
	if err != nil || string(response) == "true" {
		return takesUncommitted, "", err
	}
	var theirs ledgerReply
	if err := json.Unmarshal(response, &theirs); err != nil {
		return hasLedger, "", err
	}
	r.learn(theirs.ledger)
	if own := r.ledger(); !own.equal(theirs.ledger) {
		theirs = ledgerReply{}
		err = rpc.Call(ctx, link, peer, RevokeService, revokeCall{Ledger: &own}, &theirs, ledgerBytesMax)
	}
	return hasLedger, theirs.Unsaved, err
}

// tellOlderPeers sends what Raft lacks to the peers without a ledger that have not been told so yet.
func (r *Revocations) tellOlderPeers(ctx context.Context, peers peerLedgers, uncommitted []proposal) {
	var call revokeCall
	for _, p := range uncommitted {
		if p.record != "" {
			call.Keys = append(call.Keys, quorum.APIKeyFingerprint(p.record))
			call.Deleted = append(call.Deleted, p.record)
		} else if !p.adopt {
			call.Keys = append(call.Keys, p.Key)
		}
	}
	if len(call.Keys) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, exchangeTimeout)
	defer cancel()
	ids := slices.DeleteFunc(slices.Collect(maps.Keys(peers)), func(id member.ID) bool {
		return peers[id].support != takesUncommitted || slices.Equal(peers[id].told, uncommitted)
	})
	errs := make([]error, len(ids))
	var calls sync.WaitGroup
	for i, id := range ids {
		calls.Go(func() {
			errs[i] = rpc.Call(ctx, r.keyring.mesh.Link, id, RevokeService, call, new(bool), rpc.ResponseMax)
		})
	}
	calls.Wait()
	for i, id := range ids {
		if peer := peers[id]; errs[i] == nil {
			peer.told = uncommitted
			peers[id] = peer
		}
	}
}
