package secrets

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"tandem/cluster/identity"
	"tandem/cluster/member"
	"tandem/internal/presence"
	"tandem/node/api"
	"tandem/node/internal/catalog"
	"tandem/node/internal/contract"
	"tandem/node/internal/datadir"
	"tandem/node/internal/rpc"
	"tandem/xfer"
)

// Service gives a node the new secret of the cluster, or asks whether it could take
// one.
const Service = "secret"

// Times and limits of a change of the secret.
const (
	secretLook = time.Second     // between two looks at who lacks the new one
	secretTell = 5 * time.Second // for a node to take it
	// secretSettle is for how long all that are present must have had the new one before
	// the old one is refused: several rounds of gossip, so that nobody uses it any more.
	secretSettle  = 10 * time.Second
	secretCallMax = 8 << 10 // bytes of a message: a secret in JSON
)

// secretCall is what a node is asked.
type secretCall struct {
	Secret string `json:"secret,omitempty"` // "": could you take one?
	// Accept is for how long the old one must still be accepted at least.
	Accept  time.Duration `json:"accept"`
	Pending []member.ID   `json:"pending,omitempty"` // see State
	// Recipients is missing from calls of releases up to 0.4.0, and if it is too long.
	Recipients []member.ID `json:"recipients,omitempty"`
}

// newSecretCall hands over the secret of a state.
func newSecretCall(c State) secretCall {
	call := secretCall{Secret: c.Secret, Accept: time.Until(c.Until), Pending: c.Pending}
	if len(c.Recipients) <= recipientsSentMax {
		call.Recipients = c.Recipients
	}
	return call
}

// knownNodes lists the nodes of the cluster, present or not, including this one.
func (s *Keyring) knownNodes() []member.ID {
	ids := append(s.mesh.Gossip.RememberedIDs(), member.ID(s.env.ID))
	for _, m := range s.mesh.Members() {
		if !s.Catalog.Departed(m.ID) {
			ids = append(ids, m.ID)
		}
	}
	for _, node := range s.Catalog.Absent() {
		ids = append(ids, node.ID)
	}
	return slices.Compact(slices.Sorted(slices.Values(ids)))
}

// secretAnswer says why a secret was not taken, or nothing.
type secretAnswer struct {
	Error string `json:"error,omitempty"`
}

// Serve answers one call. Who can ask is a member.
func (s *Keyring) Serve(_ context.Context, stream *xfer.Stream) error {
	if err := stream.SetDeadline(time.Now().Add(secretTell)); err != nil {
		return err
	}
	var call secretCall
	if err := rpc.ReadJSON(stream, secretCallMax, &call); err != nil {
		return err
	}
	var answer secretAnswer
	if call.Secret != "" {
		err := identity.CheckSecret(call.Secret)
		if len(call.Recipients) == 0 {
			call.Recipients = append(s.knownNodes(), call.Pending...)
		}
		if err == nil {
			err = s.take(call.Secret, time.Now().Add(min(call.Accept, api.MaxAcceptOld)), call.Pending, call.Recipients)
		}
		if err != nil {
			answer.Error = err.Error()
		}
	}
	return rpc.WriteJSON(stream, answer)
}

// tell asks one node.
func (s *Keyring) tell(ctx context.Context, to member.ID, call secretCall) error {
	ctx, cancel := context.WithTimeout(ctx, secretTell)
	defer cancel()
	var answer secretAnswer
	if err := rpc.Call(ctx, s.mesh.Link, to, Service, call, &answer, secretCallMax); err != nil {
		return err
	}
	if answer.Error != "" {
		return errors.New(answer.Error)
	}
	return nil
}

// tellAll asks several nodes at once. What it returns names those that failed, and why.
func (s *Keyring) tellAll(ctx context.Context, to []member.Member, call secretCall) error {
	errs := make([]error, len(to))
	var all sync.WaitGroup
	for i, m := range to {
		all.Go(func() {
			err := s.tell(ctx, m.ID, call)
			var remote *xfer.RemoteError
			if errors.As(err, &remote) && remote.Code == xfer.CodeNoService {
				err = fmt.Errorf("its version %s cannot change the secret while it runs; update it", m.Version)
			}
			if err != nil {
				errs[i] = fmt.Errorf("%s: %w", m.Name, err)
			}
		})
	}
	all.Wait()
	return errors.Join(errs...)
}

// Run sees changes of the secret through, whoever began them: it gives the new one to its
// recipients that are present, and when all have had it for a while, the old one is refused. Every
// node does so, also one that was started again in between.
func (s *Keyring) Run() {
	ticker := s.env.Activity.NewTicker(secretLook)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
		case <-s.env.Stopping.Done():
			return
		}
		if len(s.Current().accepted()) > 0 {
			s.step(s.env.Stopping, s.updateRecipients())
		}
	}
}

// updateRecipients drops the nodes that were removed, and fills the list for a change that an older
// release has stored. It returns the state.
func (s *Keyring) updateRecipients() State {
	known := s.knownNodes()
	s.mu.Lock()
	defer s.mu.Unlock()
	next := s.mu.State
	if next.Recipients == nil {
		next.Recipients = known
	}
	// A node that seems reinstalled may only have started once without its data directory.
	removed := func(id member.ID) bool { return s.Catalog.Departed(id) && !s.Catalog.Reinstalled(id) }
	next.Recipients = slices.DeleteFunc(slices.Clone(next.Recipients), removed)
	if !slices.Equal(next.Recipients, s.mu.Recipients) {
		if err := s.useLocked(next); err != nil {
			s.env.Log.Debug("cannot update the nodes that wait for the new secret", "error", err)
		}
	}
	return next
}

func (s *Keyring) step(ctx context.Context, now State) {
	lacking := slices.DeleteFunc(s.mesh.Gossip.Without(s.Identity.KeyIDs()[0]), func(m member.Member) bool { return !slices.Contains(now.Recipients, m.ID) })
	err := s.tellAll(ctx, lacking, newSecretCall(now))
	s.mu.Lock()
	defer s.mu.Unlock()
	problem := ""
	if err != nil {
		problem = "the cluster's secret is being changed, and the old one is accepted until all nodes have the new one: " + inOneLine(err)
	}
	if problem != "" && problem != s.mu.problem {
		s.env.Log.Warn(problem)
	}
	s.mu.problem = problem
	if away := s.stillPendingLocked(lacking); len(away) > 0 && problem == "" {
		s.mu.problem = fmt.Sprintf("the cluster's old secret is still accepted, because %s has not returned to get the new one; `tandem cluster remove` ends that", strings.Join(away, ", "))
	}
	switch {
	case len(lacking) > 0 || len(s.mu.Pending) > 0 || s.mu.Secret != now.Secret:
		s.mu.complete = time.Time{}
		return
	case s.mu.complete.IsZero():
		s.mu.complete = time.Now()
	}
	if time.Since(s.mu.complete) < secretSettle || time.Now().Before(s.mu.Until) {
		return
	}
	if err := s.useLocked(s.mu.done()); err != nil {
		s.mu.problem = "the cluster's old secret is still accepted: " + err.Error()
		return
	}
	s.mesh.Link.Renew(s.env.Config.DrainTime)
	s.env.Log.Info("the cluster's old secret is refused from now on", "key", s.Identity.ClusterKeyID())
}

// stillPendingLocked drops the pending nodes that have returned, were removed or took too long, and
// names the absent ones that remain.
func (s *Keyring) stillPendingLocked(lacking []member.Member) (names []string) {
	absent, expired := s.Catalog.Absent(), time.Since(s.mu.Until) > api.MaxAcceptOld
	s.mu.Pending = slices.DeleteFunc(slices.Clone(s.mu.Pending), func(id member.ID) bool {
		i := slices.IndexFunc(absent, func(node catalog.Absent) bool { return node.ID == id })
		if i >= 0 && !expired {
			names = append(names, absent[i].Name)
		}
		returning := slices.ContainsFunc(lacking, func(m member.Member) bool { return m.ID == id })
		return expired || i < 0 && !returning
	})
	return names
}

// inOneLine is an error that joins several.
func inOneLine(err error) string { return strings.ReplaceAll(err.Error(), "\n", "; ") }

// Problems are sentences about a change that does not come to its end.
func (s *Keyring) Problems() (problems []string) {
	if cause := s.Revocations.unsavedCause(); cause != "" {
		problems = append(problems, fmt.Sprintf("this node could not save which API keys are deleted or revoked (%s), so a restart may undo the last changes; make space in its data directory", cause))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.problem != "" {
		problems = append(problems, s.mu.problem)
	}
	return problems
}

// SecretChanged tells of a new secret of the cluster.
type SecretChanged struct {
	Key       string    `json:"key"`  // its public name
	File      string    `json:"file"` // that holds it, on the machine of this node
	Nodes     []string  `json:"nodes"`
	Away      []string  `json:"away"`                  // nodes that do not have it
	Pending   bool      `json:"pending,omitempty"`     // the old one is accepted until they have returned, for at most api.MaxAcceptOld
	OldUntil  time.Time `json:"old_until"`             // the old one is accepted at least until then
	OldAPIKey string    `json:"old_api_key,omitempty"` // fingerprint of the API key that was made of the old one
	APIKey    string    `json:"api_key_file,omitempty"`
	HTTPS     bool      `json:"https,omitempty"` // a node serves it, and with --tls auto has a new authority
}

// mayHaveUnknownPeers reports whether the node, like a reinstalled one, was told to join a cluster
// and has met none of its nodes. A given secret is no such sign: single nodes have one too.
func (s *Keyring) mayHaveUnknownPeers() bool {
	c := s.env.Config
	fromElsewhere := len(c.Join) > 0 && len(s.Current().Replaced) == 0
	return fromElsewhere && len(s.knownNodes()) == 1 && !hasHadPeers(c.DataDir)
}

// ChangeSecret implements api.Cluster. It returns when all nodes that are present have
// the new one; that the old one is refused in the end, they see to by themselves.
func (s *Keyring) ChangeSecret(ctx context.Context, acceptOld time.Duration, leaveOut bool) (any, error) {
	if err := s.mesh.Require(); err != nil {
		return nil, err
	}
	if !leaveOut && s.mayHaveUnknownPeers() {
		return nil, &contract.Error{Status: http.StatusConflict, Type: "invalid_request_error", Code: "nodes_away", Param: "leave_out",
			Message: "this node was started with --join, but has not met another node yet, so a new secret would lock all others out: start or wake one and wait until `tandem status` lists it, or, if there is none, use leave_out (--leave-out)"}
	}
	if !leaveOut {
		_ = s.mesh.WakeAll(ctx) // one that does not wake counts as away
	}
	out := SecretChanged{File: filepath.Join(s.env.Config.DataDir, datadir.SecretFile), Nodes: []string{}, Away: []string{}}
	var pending []member.ID
	for _, node := range s.Catalog.Absent() {
		out.Away, pending = append(out.Away, node.Name), append(pending, node.ID)
	}
	untracked := slices.DeleteFunc(s.mesh.Gossip.Away(), func(name string) bool { return slices.Contains(out.Away, name) })
	out.Away = append(out.Away, untracked...)
	var others []member.Member
	for _, m := range s.mesh.Gossip.Members() {
		if !presence.Of(m.State).Responds {
			continue
		}
		if m.ID != member.ID(s.env.ID) {
			others = append(others, m)
		}
		out.Nodes = append(out.Nodes, m.Name)
		out.HTTPS = out.HTTPS || s.HTTPS.Mode() == "auto" || m.ID != member.ID(s.env.ID) && strings.HasPrefix(m.API, "https:")
	}
	recipients := s.knownNodes()
	if leaveOut && acceptOld == 0 {
		recipients = slices.DeleteFunc(recipients, func(id member.ID) bool { return id != member.ID(s.env.ID) && !hasMember(others, id) })
	}
	if acceptOld > 0 || leaveOut {
		pending = nil
	}
	oldestIsDropped := len(s.Current().accepted()) >= identity.SecretsMax-1
	wouldLockOut := len(untracked) > 0 || len(pending) > 0 && oldestIsDropped
	if wouldLockOut && acceptOld == 0 && !leaveOut {
		return nil, &contract.Error{Status: http.StatusConflict, Type: "invalid_request_error", Code: "nodes_away", Param: "leave_out",
			Message: fmt.Sprintf("%s would not get the new secret: start it first, or give it time to come back with accept_old_seconds (--accept-old 1h), or leave it out with leave_out (--leave-out)", strings.Join(out.Away, ", "))}
	}
	if err := s.tellAll(ctx, others, secretCall{}); err != nil {
		return nil, contract.Busy(http.StatusServiceUnavailable, 5*time.Second, "nothing was changed, since not all nodes can take a new secret: %s", inOneLine(err))
	}
	before := s.Current()
	secret, err := identity.Successor(before.Secret)
	if err != nil {
		return nil, err
	}
	out.OldUntil = time.Now().Add(max(acceptOld, secretSettle))
	out.Pending = len(pending) > 0
	next := State{Secret: secret, Until: time.Now().Add(acceptOld), Pending: pending, Recipients: recipients}
	if err := s.take(secret, next.Until, pending, recipients); err != nil {
		return nil, err
	}
	if err := s.tellAll(ctx, others, newSecretCall(next)); err != nil {
		out.Away = append(out.Away, strings.Split(err.Error(), "\n")...)
	}
	out.Key = s.Identity.ClusterKeyID()
	if now := s.Current(); len(now.APIKeys) > len(before.APIKeys) {
		out.OldAPIKey, out.APIKey = api.Key{Secret: now.APIKeys[0]}.Fingerprint(), filepath.Join(s.env.Config.DataDir, "api-key")
	}
	return out, nil
}
