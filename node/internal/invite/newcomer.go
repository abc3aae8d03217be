package invite

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"time"

	"tandem/internal/sockets"
)

const (
	codeTime     = 15 * time.Minute
	pollInterval = time.Second
	// pollTime bounds the connection and the handshake, so that a silent member cannot make the
	// machine miss another's admitTime.
	pollTime   = 5 * time.Second
	membersMax = 32 // as many as one mDNS search finds
	// referralsMax allows for a code that was entered on two members at once. A third may then refer to
	// the one that has given way, which refers to the other.
	referralsMax = 2
)

// Newcomer is a machine that waits for its code to be entered. It asks the members, which store
// nothing about it, and accepts a secret only from one that proves to know the code.
type Newcomer struct {
	cfg NewcomerConfig
	met chan struct{}

	mu      sync.Mutex
	members []string // gossip addresses, the most recent last
	name    string   // of the last of them
	code    string
	former  string // it is still presented, so that the owner learns that it has expired
	expires time.Time
}

// NewcomerConfig is what a Newcomer needs of its node.
type NewcomerConfig struct {
	Self    Request
	Network sockets.Network
	Alone   func() bool // false once the node has a peer
	Show    func(code, member string, expires time.Time)
	Store   func(secret string) error
	Log     *slog.Logger
	Now     func() time.Time
}

// NewNewcomer returns a Newcomer that has met no member.
func NewNewcomer(cfg NewcomerConfig) *Newcomer {
	return &Newcomer{cfg: cfg, met: make(chan struct{})}
}

// Meet adds a member that has refused the node's secret, and takes codes. It does not block.
func (n *Newcomer) Meet(address, name string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(n.members) == 0 {
		close(n.met)
	}
	n.members = append(slices.DeleteFunc(n.members, func(known string) bool { return known == address }), address)
	n.members = n.members[max(0, len(n.members)-membersMax):]
	n.name = name
}

// RefuseOwn returns an error for the code that this machine shows.
func (n *Newcomer) RefuseOwn(typed string) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if code, err := parseCode(typed); err == nil && code == n.code {
		return codeError(http.StatusConflict, "own_code", "this is the code of this machine; enter it on %s, or on another machine of that cluster", n.name)
	}
	return nil
}

// Wait shows codes, from the first Meet on, until it has stored a cluster's secret. It returns false if
// ctx ends or the node gets a peer before that.
func (n *Newcomer) Wait(ctx context.Context) (Grant, bool) {
	select {
	case <-n.met:
	case <-ctx.Done():
	}
	for {
		select { // also before the first code: another member may accept the node's own secret
		case <-time.After(pollInterval):
		case <-ctx.Done():
			return Grant{}, false
		}
		if !n.cfg.Alone() {
			return Grant{}, false
		}
		if passed(n.cfg.Now(), n.expires) { // only this goroutine writes it
			n.renew()
		}
		g := n.poll(ctx)
		if g.Secret == "" || !n.cfg.Alone() {
			continue
		}
		err := n.cfg.Store(g.Secret)
		if err == nil {
			return g, true
		}
		n.cfg.Log.Error("the code was entered, but the cluster's secret cannot be saved; correct that, and enter the next code", "error", err)
		n.renew()
	}
}

func (n *Newcomer) renew() {
	n.mu.Lock()
	n.former = n.code
	n.code = newCode()
	n.expires = n.cfg.Now().Add(codeTime)
	code, member, expires := n.code, n.name, n.expires
	n.mu.Unlock()
	n.cfg.Show(grouped(code), member, expires)
}

// poll asks all members at once. The Grant is empty unless the current code was entered.
func (n *Newcomer) poll(ctx context.Context) Grant {
	n.mu.Lock()
	members, code, former := slices.Clone(n.members), n.code, n.former
	n.mu.Unlock()
	late := n.cfg.Self
	late.Expired = true
	grants := make([]Grant, len(members))
	var all sync.WaitGroup
	for i, address := range members {
		all.Go(func() { grants[i] = n.ask(ctx, address, code, n.cfg.Self) })
		if former != "" {
			all.Go(func() { n.ask(ctx, address, former, late) })
		}
	}
	all.Wait()
	if i := slices.IndexFunc(grants, func(g Grant) bool { return g.Secret != "" }); i >= 0 {
		return grants[i]
	}
	return Grant{}
}

// ask presents a code to a member, and follows its referral. It warns only of what fails after the
// code was entered.
func (n *Newcomer) ask(ctx context.Context, address, code string, r Request) Grant {
	ctx, cancel := context.WithTimeout(ctx, 2*admitTime)
	defer cancel()
	via := dialer{n.cfg.Network, pollTime}
	g, err := via.redeem(ctx, address, code, r)
	referred := g.ReferTo != ""
	for hop := 0; hop < referralsMax && g.ReferTo != ""; hop++ {
		g, err = via.redeem(ctx, g.ReferTo, code, r)
	}
	if err == nil {
		return g
	}
	if ctx.Err() == nil && (errors.Is(err, errClock) || referred && errors.Is(err, errUnreachable)) {
		n.cfg.Log.Warn("the code was entered, but this machine cannot use it", "error", err)
	}
	return Grant{}
}
