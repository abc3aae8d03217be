package secrets

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"tandem/cluster/member"
	"tandem/node/api"
	"tandem/node/internal/config"
	"tandem/node/internal/contract"
	"tandem/node/internal/rpc"
	"tandem/xfer"
)

// AccessService exchanges the policies of two nodes.
const AccessService = "access"

const (
	policyBytesMax = 256 << 10 // api.MaxKeys of the longest records, and names
	policyTimeout  = 3 * time.Second
	policyWait     = 5 * time.Second // of a request, for the first exchanges
	// A failed exchange or scrub is repeated after retryMin, and then half as often each time.
	retryMin, retryMax = time.Second, time.Minute
)

// policy is what a node reports about access to it.
type policy struct {
	Locked bool     `json:"locked,omitempty"` // it requires a key
	Open   bool     `json:"open,omitempty"`   // it requires none, and inherits no lock
	Keys   []string `json:"keys,omitempty"`   // see api.Server.SharedKeys
	Hosts  []string `json:"hosts,omitempty"`  // its names, if it uses the cluster's HTTPS authority
}

// policyMessage is both the call and the response of AccessService.
type policyMessage struct {
	policy
	Withdrawn map[member.ID][]string `json:"withdrawn,omitempty"` // see peerPolicy
}

func (a *Access) ownPolicy() policyMessage {
	s := a.keyring
	p := policy{Locked: s.api.RequiresKey(), Keys: s.api.SharedKeys()}
	p.Open = !p.Locked && !a.state().Inherits
	if s.HTTPS.Mode() == "auto" {
		p.Hosts = config.HostNames(s.env.Config)
	}
	return policyMessage{p, a.withdrawn()}
}

// olderPolicy is what gossip reveals of a node without AccessService: one that listens on the
// network always requires a key.
func olderPolicy(m member.Member) policy {
	p := policy{Locked: m.API != ""}
	if strings.HasPrefix(m.API, "https:") {
		p.Hosts = []string{strings.ToLower(m.Name)}
	}
	return p
}

// Wake makes Run look at the members and the revocations again. It does not block.
func (a *Access) Wake() {
	select {
	case a.wake <- struct{}{}:
	default:
	}
}

// Departed implements catalog.Options.Changed. It does not block.
func (a *Access) Departed(gone []member.ID) {
	if len(gone) > 0 {
		a.Wake()
	}
}

// Run exchanges policies with each peer whenever it starts or this node's policy changes, and scrubs
// pasted keys, until the node stops. The mesh must be open. It sets a timer only after a failure.
func (a *Access) Run() {
	env := a.keyring.env
	exchanged := map[member.ID]string{}
	for pause := retryMin; ; {
		var retry <-chan time.Time
		if err := errors.Join(a.exchangeAll(exchanged), a.scrub(), a.save()); err != nil {
			env.Log.Debug("access is not in step with the cluster yet", "error", err)
			retry, pause = time.After(pause), min(2*pause, retryMax)
		} else {
			pause = retryMin
		}
		select {
		case <-a.wake:
		case <-retry:
		case <-env.Stopping.Done():
			return
		}
	}
}

func (a *Access) runningPeers() []member.Member {
	s := a.keyring
	return slices.DeleteFunc(s.mesh.Members(), func(m member.Member) bool {
		running := m.State == member.Alive || m.State == member.Draining
		return m.ID == member.ID(s.env.ID) || !running
	})
}

// exchangeAll updates exchanged, which holds for each peer its start and the policy that it was sent.
func (a *Access) exchangeAll(exchanged map[member.ID]string) error {
	a.forgetFormerPeers()
	own, peers, before := a.ownPolicy(), a.runningPeers(), maps.Clone(exchanged)
	clear(exchanged)
	errs := make([]error, len(peers))
	var all sync.WaitGroup
	for i, m := range peers {
		if exchanged[m.ID] = fmt.Sprint(m.Started.UnixNano(), own); exchanged[m.ID] != before[m.ID] {
			all.Go(func() { errs[i] = a.exchange(m, own) })
		}
	}
	all.Wait()
	for i, m := range peers {
		if errs[i] != nil {
			delete(exchanged, m.ID)
		}
	}
	return errors.Join(errs...)
}

func (a *Access) exchange(m member.Member, own policyMessage) error {
	defer a.markTried(m.ID)
	ctx, cancel := context.WithTimeout(a.keyring.env.Stopping, policyTimeout)
	defer cancel()
	var theirs policyMessage
	stream, err := a.keyring.mesh.Link.OpenBound(ctx, m.ID, AccessService)
	if err == nil {
		defer stream.Close()
		err = errors.Join(rpc.WriteJSON(stream, own), rpc.ReadJSON(stream, policyBytesMax, &theirs))
	}
	if remote, ok := errors.AsType[*xfer.RemoteError](err); ok && remote.Code == xfer.CodeNoService {
		theirs.policy = olderPolicy(m)
		err = nil
	}
	if err != nil {
		return fmt.Errorf("%s: %w", m.Name, err)
	}
	a.learn(m, theirs)
	return nil
}

// Serve answers one call of AccessService.
func (a *Access) Serve(_ context.Context, stream *xfer.Stream) error {
	if err := stream.SetDeadline(time.Now().Add(policyTimeout)); err != nil {
		return err
	}
	var theirs policyMessage
	if err := rpc.ReadJSON(stream, policyBytesMax, &theirs); err != nil {
		return err
	}
	// Otherwise this node asks once gossip has the member.
	if m, known := a.keyring.mesh.Gossip.Member(stream.Peer()); known {
		a.learn(m, theirs)
	}
	return rpc.WriteJSON(stream, a.ownPolicy())
}

func (a *Access) learn(m member.Member, p policyMessage) {
	s, running := a.keyring, a.runningPeers()
	a.mu.Lock()
	defer a.mu.Unlock()
	before := maps.Clone(a.mu.peers)
	a.mu.heard[m.ID] = true
	a.mu.peers[m.ID] = a.mu.peers[m.ID].replacedBy(p.policy, m.Name)
	a.applyWithdrawnLocked(p.Withdrawn, running)
	a.makeRoomLocked()
	a.applyPeersLocked()
	if !reflect.DeepEqual(before, a.mu.peers) {
		a.Wake() // to pass withdrawals on, and to repeat a failed save
	}
	if err := a.saveLocked(); err != nil {
		s.env.Log.Warn("cannot save a peer's API keys; until that succeeds, a restart without that peer uses its earlier ones", "node", m.Name, "error", err)
	}
	if !p.Locked || !a.mu.Inherits || a.mu.Locked {
		return
	}
	if !s.api.RequiresKey() {
		s.env.Log.Info("the cluster requires an API key, so this node does too; commands on this machine read it from the data directory", "node", m.Name)
	}
	if err := a.requireKeyLocked(); err != nil {
		s.env.Log.Error("this node requires an API key, but could not save that or the key", "error", err)
	}
}

// applyPeersLocked passes the peers' keys and names on. Keys in the node's own settings replace
// inherited ones, so that removing one there takes effect.
func (a *Access) applyPeersLocked() {
	s := a.keyring
	var keys, hosts []string
	for _, p := range a.mu.peers {
		keys, hosts = append(keys, p.Keys...), append(hosts, p.Hosts...)
	}
	s.api.SetPeerKeys(keys, a.mu.Inherits && len(s.env.Config.APIKeys) == 0)
	s.HTTPS.SetPeerNames(hosts)
}

func (a *Access) markTried(id member.ID) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.tried[id] = true
	close(a.mu.changed)
	a.mu.changed = make(chan struct{})
}

// AwaitPolicy implements api.Access. A node without peers has nothing of theirs to protect.
func (a *Access) AwaitPolicy(ctx context.Context) *api.Error {
	if !a.state().Inherits || !a.keyring.mesh.IsOpen() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, policyWait)
	defer cancel()
	for {
		peers := a.runningPeers()
		a.mu.Lock()
		untried := slices.ContainsFunc(peers, func(m member.Member) bool { return !a.mu.tried[m.ID] })
		heard, changed := len(a.mu.heard) > 0, a.mu.changed
		a.mu.Unlock()
		switch over := !untried || ctx.Err() != nil; {
		case len(peers) == 0, over && heard:
			return nil
		case over:
			return contract.Busy(http.StatusServiceUnavailable, policyWait, "no peer has said yet whether the cluster requires an API key; `tandem status` names those that this node cannot reach")
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}
