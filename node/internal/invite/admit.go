package invite

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"tandem/node/internal/contract"
)

const (
	// admitTime is how long an entered code is valid. The new machine asks every pollInterval.
	admitTime = 10 * time.Second
	// ReferTime bounds the call that gives a peer a Referral.
	ReferTime = 3 * time.Second
)

// Admission is the response of /admin/cluster/admit.
type Admission struct {
	Name    string `json:"name"`
	NodeID  string `json:"node_id"`
	Address string `json:"address"` // from which the machine used the code
	Joined  bool   `json:"joined"`  // false: it has the secret, but is no member yet
}

// arrival is the machine that has shown an entered code.
type arrival struct {
	Admission
	expired bool
}

// Referral asks a peer to send the machine with a code on to the node where it was entered. Only that
// node grants the secret, so the code works once in the whole cluster.
type Referral struct {
	Code    string `json:"code"`
	Address string `json:"address"`
}

// ReferToPeers gives all peers a Referral. It returns the error of any peer's Refer, and a sentence
// for each peer that could not be asked.
type ReferToPeers func(context.Context, Referral) (missed []string, err error)

func codeError(status int, kind, format string, args ...any) *contract.Error {
	return &contract.Error{Status: status, Type: "invalid_request_error", Code: kind, Param: "code", Message: fmt.Sprintf(format, args...)}
}

// Admit opens an invitation for the code that a new machine shows, and waits until the machine uses it.
func (h *Host) Admit(ctx context.Context, typed string, refer ReferToPeers) (Admission, error) {
	code, err := parseCode(typed)
	if err != nil {
		return Admission{}, codeError(http.StatusBadRequest, "invalid_code", "code: %v; copy it from the output of `tandem --join` on the new machine", err)
	}
	address, err := h.cfg.Address()
	if err != nil {
		return Admission{}, err
	}
	inv, err := h.newInvitation(code)
	if err != nil {
		return Admission{}, err
	}
	missed, err := refer(ctx, Referral{Code: code, Address: address})
	if err != nil {
		return Admission{}, err
	}
	inv.expires = h.cfg.Now().Add(admitTime)
	if err := h.add(inv); err != nil {
		return Admission{}, err
	}
	switch guest := h.await(ctx, inv); {
	case guest == nil:
		const mistyped = "mistyped, or no longer valid. Compare it with the last code that the new machine printed, and look for a warning there"
		if len(missed) > 0 {
			return Admission{}, codeError(http.StatusConflict, "unknown_code", "no machine has shown this code. %s. Otherwise the code is %s", strings.Join(missed, ". "), mistyped)
		}
		return Admission{}, codeError(http.StatusConflict, "unknown_code", "no machine is waiting with this code: it is %s", mistyped)
	case guest.expired:
		return Admission{}, codeError(http.StatusGone, "expired_code", "this code has expired; enter the one that %s has printed since", guest.Name)
	default:
		return guest.Admission, nil
	}
}

// await ends the invitation of a code, once a machine has shown it or the time is up.
func (h *Host) await(ctx context.Context, inv *invitation) *arrival {
	select {
	case <-inv.arrived:
	case <-time.After(admitTime):
	case <-ctx.Done():
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	inv.expires = time.Time{}
	return inv.guest
}

// Refer takes a peer's Referral.
func (h *Host) Refer(r Referral) error {
	inv, err := h.newInvitation(r.Code)
	if err != nil {
		return err
	}
	inv.referTo = r.Address
	inv.expires = h.cfg.Now().Add(ReferTime + admitTime)
	return h.add(inv)
}

// dropEarlierLocked lets a code be entered again, unless it was used or is still open here.
func (h *Host) dropEarlierLocked(id string) error {
	i := slices.IndexFunc(h.invitations, func(inv *invitation) bool { return inv.id == id })
	if i < 0 {
		return nil
	}
	switch earlier := h.invitations[i]; {
	case !earlier.used.IsZero():
		return codeError(http.StatusGone, "used_code", "this code was already used, by %s at %s; if the new machine is still waiting, restart it for a new code", earlier.guest.Name, earlier.guest.Address)
	case earlier.referTo == "" && h.endedLocked(earlier) == "":
		return codeError(http.StatusConflict, "code_pending", "this code has just been entered on %s; wait for the result there", h.cfg.Name)
	}
	h.invitations = slices.Delete(h.invitations, i, i+1)
	return nil
}
