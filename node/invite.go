package node

import (
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"time"

	"tandem/internal/platform"
	"tandem/internal/program"
	"tandem/node/api"
	"tandem/node/internal/config"
	"tandem/node/internal/datadir"
	"tandem/node/internal/invite"
	"tandem/node/internal/secrets"
)

// Types of invitations.
type (
	Invitation      = invite.Invitation
	InvitationGrant = invite.Grant
)

// InvitationVariable is the environment variable that holds the token for `tandem join`.
const InvitationVariable = invite.TokenVariable

// RunningSecret is the cluster secret of the node that runs with these settings. It is "" if this
// user cannot read it, or if no node runs: then its port may be another program's.
func RunningSecret(c Config) string {
	if _, running := datadir.LockedBy(c.DataDir); !running {
		return ""
	}
	return secrets.Known(c)
}

// AcceptInvitation redeems a token and stores the cluster secret in the data directory.
// engineVersion is that of the llama.cpp that this machine wants, or "".
func AcceptInvitation(ctx context.Context, c Config, address, token, engineVersion string) (InvitationGrant, error) {
	if c.Secret != "" || c.SecretFile != "" {
		return InvitationGrant{}, errors.New("the settings name a cluster secret, which would override the invitation's; remove --secret, --secret-file or their NODE_ variables")
	}
	lock, err := datadir.Lock(c.DataDir)
	if err != nil {
		return InvitationGrant{}, err
	}
	defer platform.Unlock(lock)
	datadir.Protect(c.DataDir, config.NewLogger(c))
	grant, err := invite.Redeem(ctx, address, token, invite.Request{Name: c.Name, Platform: platform.Name, EngineVersion: engineVersion, ClusterKey: secrets.ClusterKey(c.DataDir)})
	if err != nil {
		return grant, err
	}
	return grant, secrets.Adopt(c.DataDir, grant.Secret)
}

func (n *Node) newInvitations() *invite.Host {
	return invite.NewHost(invite.Config{Version: Version, Platform: platform.Name, DataDir: n.env.Config.DataDir, Program: platform.Executable,
		Address: func() (string, error) { return n.mesh.GossipAddr(), n.mesh.Require() },
		Secret:  func() string { return n.keyring.Current().Secret }, HadKey: n.keyring.HadKey, Log: n.env.Log, Now: time.Now,
		LacksAVX2: !n.env.Driver.UsesAVX2(), ID: n.env.ID, Name: n.env.Config.Name, UpgradeKey: program.Store{DataDir: n.env.Config.DataDir}.KeyID})
}

// inviter implements api.Inviter.
type inviter struct {
	host    *invite.Host
	owner   *invite.Owner
	keyring *secrets.Keyring
	dataDir string
}

func (i inviter) Invite(ctx context.Context, valid time.Duration) (any, error) {
	return i.host.Invite(ctx, valid)
}

func (i inviter) isSecret(text string) bool {
	return subtle.ConstantTimeCompare([]byte(text), []byte(strings.TrimPrefix(i.keyring.Current().Secret, "\ufeff"))) == 1
}

// signIn leaves the token as it is for the secret, so that printing the address signs no browser out.
func (i inviter) signIn(tokenOrSecret string) (token string, ok bool) {
	if i.isSecret(tokenOrSecret) {
		return i.owner.Token(), true
	}
	return i.owner.Exchange(tokenOrSecret)
}

func (i inviter) redeemOwnerToken(token string) bool {
	_, ok := i.owner.Exchange(token)
	return ok
}

func (i inviter) CheckSecret(secret string) error {
	if i.owner.Accepts(secret) || i.isSecret(secret) {
		return nil
	}
	return &api.Error{Status: http.StatusForbidden, Type: "invalid_request_error", Code: "needs_secret", Param: "secret",
		Message: fmt.Sprintf("secret: this node requires no API key, so adding a machine needs the cluster secret, which is in %s; `tandem invite --data-dir %s` reads it, if the user may",
			filepath.Join(i.dataDir, datadir.SecretFile), i.dataDir)}
}
