package simulation

import (
	"slices"
	"strings"
	"time"
)

// lockedOut is the trouble of a node whose disk is from before a rotation of the secret.
const lockedOut Action = "locked-out"

// readmitted counts the nodes that were given a secret as a peer's status advised.
const readmitted = "readmitted"

// readmit follows a start from an earlier disk. If its secret has been replaced, the owner reads the
// status of all nodes, and does what they advise.
func (w *world) readmit(n *host, d *disk) {
	var outdated bool
	w.locked(func() { outdated = w.rotated.After(d.copied) })
	if !outdated {
		return
	}
	w.setTrouble(n, lockedOut, true)
	defer w.setTrouble(n, lockedOut, false)
	old := n.Secret()
	for began := time.Now(); time.Since(began) < 3*grace; <-time.After(newsTime) {
		if n.Secret() != old { // the old one was still accepted
			return
		}
		if w.offersSecret(n) {
			w.violate(SafeAdvice, "%s advises giving its old secret to a peer", n.plan.Name)
			return
		}
		source := slices.IndexFunc(w.nodes, w.offersSecret)
		if source >= 0 && w.says(n, "deleted or revoked") {
			w.stop(n)
			n.GiveSecret(w.nodes[source].Secret())
			w.start(n)
			w.count(readmitted)
			return
		}
	}
	w.violate(SafeAdvice, "%s is locked out, and says %q", n.plan.Name, n.status().Cluster.Problems)
}

func (w *world) offersSecret(n *host) bool { return w.says(n, "with the secret of this cluster") }

// says reports whether one of the problems in a node's status has some words.
func (w *world) says(n *host, words string) bool {
	return w.attend(n) && slices.ContainsFunc(n.status().Cluster.Problems, func(p string) bool { return strings.Contains(p, words) })
}
