// Package invite adds a machine to a cluster with one line of shell or PowerShell.
//
// Everything goes over the gossip port, which other machines can reach even if the API listens
// on loopback. Programs and engines are served by plain HTTP, and checked against digests from
// the line or the grant. The grant, with the cluster secret, is sent over TLS in which both
// ends show a certificate derived from the token. The token itself is never sent.
//
// A code is an invitation in reverse: a Newcomer chooses the token, and the owner gives it to a Host.
package invite

import (
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"tandem/cluster/identity"
	"tandem/cluster/member"
	"tandem/node/internal/contract"
	"tandem/perhost"
)

// TokenVariable passes the token to `tandem join`, since other users can see a command line.
const TokenVariable = "TANDEM_INVITATION"

const (
	invitationsMax = 32 // ended ones are kept while there is space, to say why they are refused
	engineTime     = time.Hour
	// Guests take connections of the gossip port, which has 64, and 16 for each host.
	guestsMax     = 16
	hostGuestsMax = 4
)

// Config is what a Host needs of its node.
type Config struct {
	Version, Platform string // such as 0.3.0 and linux/amd64
	DataDir           string
	Program           func() (string, error) // the file of the running program
	Address           func() (string, error) // the gossip address, as other machines reach it
	Secret            func() string
	HadKey            func(key string) bool // whether a key id names the secret or one that it replaced
	Log               *slog.Logger
	Now               func() time.Time

	LacksAVX2  bool                   // the running program was compiled without it
	ID, Name   string                 // of the node
	UpgradeKey func() (string, error) // nil: it offers no upgrades
}

// Host holds a node's invitations, in memory only, and serves the machines that use them.
type Host struct {
	cfg    Config
	guests chan struct{}
	hosts  *perhost.Limit

	mu          sync.Mutex
	invitations []*invitation // the oldest first
}

type invitation struct {
	id       string // public: the key id of the token
	identity *identity.Identity
	secret   string // of the cluster, at the creation
	programs []program
	script   string
	referTo  string        // of a Referral: the member that grants the secret
	arrived  chan struct{} // closed when guest is set

	// Guarded by Host.mu.
	expires time.Time
	guest   *arrival
	used    time.Time
	engine  string // the directory whose digest the grant named
}

// Invitation is the response of /admin/cluster/invite.
type Invitation struct {
	Address    string    `json:"address"`
	Token      string    `json:"token"`
	Expires    time.Time `json:"expires"`
	Shell      string    `json:"shell,omitempty"`      // the line for Linux and macOS
	PowerShell string    `json:"powershell,omitempty"` // the line for Windows
	Platforms  []string  `json:"platforms"`            // for which a program is on offer
	Notes      []string  `json:"notes,omitempty"`
}

// NewHost returns a Host without invitations.
func NewHost(cfg Config) *Host {
	return &Host{cfg: cfg, guests: make(chan struct{}, guestsMax), hosts: perhost.New(hostGuestsMax)}
}

// tokenIdentity derives the certificates of either end from a token.
func tokenIdentity(token string) (*identity.Identity, error) {
	return identity.New(token, member.ID(strings.Repeat("0", 32)))
}

func (h *Host) newInvitation(token string) (*invitation, error) {
	secret := h.cfg.Secret()
	if strings.HasPrefix(secret, "\ufeff") {
		return nil, &contract.Error{Status: http.StatusConflict, Type: "invalid_request_error",
			Message: "the cluster's secret contains a byte order mark, which new nodes ignore; run `tandem cluster rotate-secret` first"}
	}
	id, err := tokenIdentity(token)
	if err != nil {
		return nil, err
	}
	return &invitation{id: id.ClusterKeyID(), identity: id, secret: secret, arrived: make(chan struct{})}, nil
}

// Invite creates an invitation for one machine.
func (h *Host) Invite(ctx context.Context, valid time.Duration) (Invitation, error) {
	address, err := h.cfg.Address()
	if err != nil {
		return Invitation{}, err
	}
	out := Invitation{Address: address, Token: rand.Text(), Platforms: []string{}}
	inv, err := h.newInvitation(out.Token)
	if err != nil {
		return Invitation{}, err
	}
	if inv.programs, out.Notes = h.programs(ctx); ctx.Err() != nil {
		return Invitation{}, context.Cause(ctx)
	}
	for _, p := range inv.programs {
		if !slices.Contains(out.Platforms, p.platform) {
			out.Platforms = append(out.Platforms, p.platform)
		}
	}
	l := lines{address: address, url: baseURL(address, inv.id), token: out.Token, version: h.cfg.Version, programs: inv.programs}
	inv.script, out.Shell, out.PowerShell = l.script(), l.shell(), l.powerShell()
	if at, err := netip.ParseAddrPort(address); err == nil && at.Addr().IsLoopback() {
		out.Notes = append(out.Notes, fmt.Sprintf("Only this machine can reach %s. For others, connect it to the network and check --gossip, --peer and --advertise.", address))
	}
	inv.expires = h.cfg.Now().Add(valid)
	out.Expires = inv.expires.Truncate(time.Second)
	if err := h.add(inv); err != nil {
		return Invitation{}, err
	}
	h.cfg.Log.Info("created an invitation", "invitation", inv.id, "valid", valid)
	return out, nil
}

func (h *Host) add(inv *invitation) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if err := h.dropEarlierLocked(inv.id); err != nil {
		return err
	}
	if len(h.invitations) == invitationsMax {
		i := slices.IndexFunc(h.invitations, func(old *invitation) bool { return h.endedLocked(old) != "" })
		if i < 0 {
			return contract.Busy(http.StatusTooManyRequests, time.Minute, "this node has %d open invitations, which is the limit; use one, or wait until one expires", invitationsMax)
		}
		h.invitations = slices.Delete(h.invitations, i, i+1)
	}
	h.invitations = append(h.invitations, inv)
	return nil
}

// find returns the invitation with an id, or nil.
func (h *Host) find(id string) *invitation {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, inv := range h.invitations {
		if inv.id == id {
			return inv
		}
	}
	return nil
}

// endedLocked says why an invitation admits nobody any more; "" if it is open.
func (h *Host) endedLocked(inv *invitation) string {
	switch {
	case !inv.used.IsZero():
		return "the invitation was already used"
	case passed(h.cfg.Now(), inv.expires):
		return "the invitation has expired"
	case inv.secret != h.cfg.Secret():
		return "the invitation ended when the cluster secret was rotated"
	}
	return ""
}

// passed asks both clocks: the monotonic one stops during suspend, and the wall clock can be set back.
func passed(now, t time.Time) bool {
	return !now.Before(t) || !now.Round(0).Before(t)
}

func baseURL(address, id string) string { return "http://" + address + pathPrefix + id }
