package simulation

import (
	"net/http"
	"slices"
	"time"

	"tandem/internal/program"
	"tandem/node"
)

// The owner's commands for upgrades. A scenario orders all upgrades on one machine, and replaces no
// disk after the first of these steps.
const (
	AllowUpgrades Action = "allow-upgrades" // that are ordered on From
	Upgrade       Action = "upgrade"        // Value indexes versions
	CancelUpgrade Action = "cancel-upgrade"
	GoBack        Action = "go-back"
)

// The invariants of upgrades.
const (
	ClosedOrderRests Invariant = "a closed order has no upgrading node"
	OrderArrives     Invariant = "an order reaches exactly the nodes that allow it"
	NoOlderProgram   Invariant = "a version falls only by going back"
)

// versions ascend. Machines begin with firstVersion, and get lastVersion after healing.
var versions = []string{"0.8.0", firstVersion, "0.10.0-dev", "0.10.0", "0.11.0", lastVersion}

const (
	firstVersion, lastVersion = "0.9.0", "1.0.0"

	upgradePath = "/admin/cluster/upgrade"
	trialTime   = 10 * time.Second
	// orderLimit is how long an order may take in a healed household.
	orderLimit = 15 * time.Minute

	// mayRestart is the trouble of a node that an order can drain at any moment.
	mayRestart Action = "may-restart"
)

// Counts of what upgrades have led to.
const (
	trialPassed      = "trial-passed"
	trialInterrupted = "trial-interrupted"
	turnCancelled    = "turn-cancelled"
	wentBack         = "went-back"
)

// upgradeState is a host's part in upgrades. Only the scenario's goroutine uses it.
type upgradeState struct {
	leads      bool
	follows    bool
	trialBegan time.Time // zero without a trial
}

// upgradeLeader is nil until an upgrade is ordered.
func (w *world) upgradeLeader() *host {
	if i := slices.IndexFunc(w.nodes, func(n *host) bool { return n.upgrade.leads }); i >= 0 {
		return w.nodes[i]
	}
	return nil
}

// elapse waits, and meanwhile restarts the nodes that end for an upgrade.
func (w *world) elapse(d time.Duration) {
	if w.upgradeLeader() == nil {
		<-time.After(d)
		return
	}
	for end := time.Now().Add(d); time.Now().Before(end); {
		<-time.After(min(time.Second, time.Until(end)))
		for _, n := range w.nodes {
			w.advanceTrial(n)
		}
	}
}

func (w *world) advanceTrial(n *host) {
	switch began := n.upgrade.trialBegan; {
	case began.IsZero():
		if n.AwaitsUpgrade() {
			n.upgrade.trialBegan = time.Now()
		}
	case !n.AwaitsUpgrade():
		n.upgrade.trialBegan = time.Time{}
		w.count(trialInterrupted)
	case time.Since(began) >= trialTime:
		n.upgrade.trialBegan = time.Time{}
		w.judgeAttempt(n)
		n.EndTrial(nil)
		w.count(trialPassed)
	}
}

func (w *world) judgeAttempt(n *host) {
	attempt := n.Upgrades().Attempt()
	switch {
	case !n.upgrade.follows:
		w.violate(OrderArrives, "%s installs %s without having allowed it", n.plan.Name, attempt.Version)
	case attempt.Back:
		w.count(wentBack)
	case slices.Index(versions, attempt.Version) < slices.Index(versions, n.Spec.Version):
		w.violate(NoOlderProgram, "%s replaces %s with %s", n.plan.Name, n.Spec.Version, attempt.Version)
	}
}

func (w *world) upgradeCommand(n *host, s Step) {
	done := false
	switch s.Do {
	case AllowUpgrades:
		done = w.allowUpgrades(n, w.host(s.From))
	case Upgrade:
		done = w.orderUpgrade(n, func() error { return n.IssueUpgrade(versions[s.Value]) })
	case GoBack:
		done = w.orderUpgrade(n, func() error { return n.Upgrades().IssueBack(time.Now()) })
	case CancelUpgrade:
		done = w.callUpgrade(n, http.MethodDelete).ok()
		if done && hasState(w.lastOrder(n), "cancelled") {
			w.count(turnCancelled)
		}
	}
	if done {
		w.record(s.Do)
	}
}

func (w *world) allowUpgrades(n, from *host) bool {
	if n.Node == nil || from.Node == nil {
		return false
	}
	n.AllowUpgrades(from.Machine)
	n.upgrade.follows = true
	w.setTrouble(n, mayRestart, true)
	return true
}

func (w *world) orderUpgrade(n *host, issue func() error) bool {
	if !w.callUpgrade(n, http.MethodGet).ok() {
		return false
	}
	if err := issue(); err != nil {
		w.house.Notef("%s cannot issue the order: %v", n.plan.Name, err)
		return false
	}
	n.upgrade.leads = true
	n.upgrade.follows = true
	w.setTrouble(n, mayRestart, true)
	former := w.lastOrder(n)
	r := w.callUpgrade(n, http.MethodPost)
	if busy := r.status == http.StatusConflict && former.Open; !r.ok() && !busy {
		w.violate(OrderArrives, "%s refuses an order: %v", n.plan.Name, r)
	}
	return r.ok()
}

// callUpgrade waits for a node that restarts, as a real client does in the queue of its port.
func (w *world) callUpgrade(n *host, method string) (r response) {
	for began := time.Now(); w.attend(n) && time.Since(began) < orderLimit; w.elapse(time.Second) {
		if r = w.send(n, method, ownerKey, upgradePath, object{}); r.err == nil {
			break
		}
	}
	w.house.Notef("%s %s %s: %v", n.plan.Name, method, upgradePath, r)
	return r
}

// lastOrder reads and checks what a node has stored of the order that it leads.
func (w *world) lastOrder(n *host) (p node.UpgradeProgress) {
	n.Upgrades().Load(program.ProgressRecord, &p)
	if !p.Open && hasState(p, "upgrading") {
		w.violate(ClosedOrderRests, "%s has stored %+v", n.plan.Name, p.Nodes)
	}
	return p
}

func hasState(p node.UpgradeProgress, state string) bool {
	return slices.ContainsFunc(p.Nodes, func(n node.UpgradeNode) bool { return string(n.State) == state })
}

// checkUpgrades follows healing. An open order must finish by itself, and a new one must succeed
// whatever has happened to the earlier ones.
func (w *world) checkUpgrades() {
	if leader := w.upgradeLeader(); leader != nil {
		w.awaitOrder(leader)
		w.orderUpgrade(leader, func() error { return leader.IssueUpgrade(lastVersion) })
		order := w.awaitOrder(leader)
		for _, n := range w.nodes {
			if n.upgrade.follows && n.Spec.Version != lastVersion {
				w.violate(OrderArrives, "%s still runs %s: %+v", n.plan.Name, n.Spec.Version, order.Nodes)
			}
		}
	}
	for _, n := range w.nodes {
		if n.upgrade.follows {
			w.setTrouble(n, mayRestart, false)
		}
	}
}

// awaitOrder keeps the machines awake until all that allow an order have had their turn.
func (w *world) awaitOrder(leader *host) (order node.UpgradeProgress) {
	isDue := func(listed node.UpgradeNode) bool {
		n := w.host(listed.Name)
		return n.upgrade.follows && n.ID() == string(listed.ID) && listed.State != "done" && listed.State != "skipped"
	}
	for began := time.Now(); time.Since(began) < orderLimit; w.elapse(time.Second) {
		for _, n := range w.nodes {
			n.Resume()
		}
		order = w.lastOrder(leader)
		if !order.Open || !order.Busy && !slices.ContainsFunc(order.Nodes, isDue) {
			return order
		}
	}
	w.violate(OrderArrives, "the order for %s is unfinished after %v: %+v", order.Version, orderLimit, order.Nodes)
	return order
}
