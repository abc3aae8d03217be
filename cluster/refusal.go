package cluster

import (
	"fmt"
	"net/netip"
	"time"

	"tandem/cluster/member"
)

// who names a node for people: what it calls itself, its id, where it is.
func who(name string, id member.ID, at string) string {
	if name == "" {
		name = "a node"
	}
	return fmt.Sprintf("%s (%s, at %s)", name, id.Short(), at)
}

// copied is why two processes have one node id, and what to do.
const copied = "a data directory was copied: stop one of the two nodes, delete the file node-id in its data directory, and start it again"

// acquaintance is what this node knows of one with another secret. It rests on that node's unproven
// word, so it only chooses the advice.
type acquaintance int

const (
	neverMet acquaintance = iota
	formerPeer
	hasReplacedSecret
)

func (c *Cluster) acquaintanceWith(h hello) acquaintance {
	switch {
	case c.cfg.HadKey != nil && c.cfg.HadKey(h.Keys[0].String()):
		return hasReplacedSecret
	case c.Remembered(h.ID) != "":
		return formerPeer
	}
	return neverMet
}

// otherSecret advises handing out this node's secret only if that is known to be the newer one. The
// older one may have been replaced because it had leaked.
func otherSecret(mine, theirs hello, known acquaintance, ifNew string) string {
	const (
		staleKeys = "may accept API keys that were deleted or revoked since"
		ifOlder   = "If the secret was changed while this node was away, or after its backup, this node " + staleKeys +
			": start this node with the secret of that cluster, which is in the file secret of a member's data directory. Never give the old secret to other nodes"
	)
	fact := fmt.Sprintf("it has another cluster secret (key %s, here %s)", theirs.Keys[0], mine.Keys[0])
	switch known {
	case hasReplacedSecret:
		return fact + ", which this cluster has replaced, so it " + staleKeys +
			". If the machine is yours, start it with the secret of this cluster, which is in the file secret of this node's data directory"
	case formerPeer:
		return fact + ". " + ifOlder
	}
	return fact + ". " + ifNew + ". " + ifOlder
}

// refusedHere is the sentence of the side that refuses: mine is what this node answers,
// theirs what was asked, from where.
func refusedHere(theirs, mine hello, from string, known acquaintance) string {
	peer := who(theirs.Name, theirs.ID, from)
	switch mine.Code {
	case codeSecret:
		return fmt.Sprintf("refused %s: %s", peer, otherSecret(mine, theirs, known, "If that machine is new, run `tandem invite` here and paste its line there"))
	case codeForged:
		return fmt.Sprintf("refused %s: it named the key of this cluster and could not prove that it has it; traffic is being modified, or the node is an impostor", peer)
	case codeWire:
		return fmt.Sprintf("refused %s: it speaks protocol versions %d to %d, this node %d to %d (tandem %s there, %s here); upgrade the older node", peer, theirs.WireMin, theirs.WireMax, mine.WireMin, mine.WireMax, unknown(theirs.Version), unknown(mine.Version))
	case codeCluster:
		return fmt.Sprintf("refused %s: it belongs to another cluster with the same secret (%s, here %s); to move it here, stop it, delete raft/ in its data directory, and start it again", peer, theirs.Cluster, mine.Cluster)
	case codeDuplicate:
		return fmt.Sprintf("refused %s: its node id is in use by %s; %s", peer, mine.Detail, copied)
	case codeUnreachable:
		return fmt.Sprintf("refused %s: the address that it advertises, %s, cannot be used: %s; start it %s", peer, theirs.Gossip, mine.Detail, reachRemedy(theirs.Gossip))
	case codeRotating:
		return fmt.Sprintf("refused %s: the cluster still uses a secret that it does not have (key %s); give every node the new secret first", peer, mine.Using)
	case codeBusy:
		return fmt.Sprintf("refused %s for now: too many nodes are joining", peer)
	}
	return ""
}

// refusedThere is the sentence of the side that was refused: mine was asked at an
// address, theirs is the answer.
func refusedThere(mine, theirs hello, at string, known acquaintance) string {
	peer := who(theirs.Name, theirs.ID, at)
	switch theirs.Code {
	case codeSecret:
		return fmt.Sprintf("%s refused this node: %s", peer, otherSecret(mine, theirs, known,
			"To add this machine, run `tandem invite` on a member and paste its line here. If that machine was reinstalled, invite it from here instead, which keeps this cluster's keys and pins"))
	case codeForged:
		return fmt.Sprintf("%s refused this node: the handshake was modified in transit", peer)
	case codeWire:
		return fmt.Sprintf("%s refused this node: it speaks protocol versions %d to %d, this node %d to %d (tandem %s there, %s here); upgrade the older node", peer, theirs.WireMin, theirs.WireMax, mine.WireMin, mine.WireMax, unknown(theirs.Version), unknown(mine.Version))
	case codeCluster:
		return fmt.Sprintf("%s refused this node: it belongs to another cluster with the same secret (%s, here %s); to move this node there, stop it, delete raft/ in its data directory, and start it again", peer, theirs.Cluster, mine.Cluster)
	case codeDuplicate:
		return fmt.Sprintf("%s refused this node: its id %s is in use by %s; %s", peer, mine.ID.Short(), theirs.Detail, copied)
	case codeWait:
		return fmt.Sprintf("%s knows this node at another address (%s), which must expire first; that takes a few seconds", peer, theirs.Detail)
	case codeUnreachable:
		return fmt.Sprintf("%s refused this node: the address that this node advertises, %s, cannot be used from there: %s; start this node %s", peer, mine.Gossip, theirs.Detail, reachRemedy(mine.Gossip))
	case codeRotating:
		return fmt.Sprintf("%s refused this node: that cluster still uses a secret that this node does not have (key %s); give every node the new secret first", peer, theirs.Using)
	case codeBusy:
		return fmt.Sprintf("%s is busy with other joining nodes", peer)
	}
	return fmt.Sprintf("%s refused this node for a reason that this version does not know (%d); upgrade the older node (tandem %s there, %s here)", peer, theirs.Code, unknown(theirs.Version), unknown(mine.Version))
}

// reachRemedy says how to start a node whose advertised address cannot be used.
func reachRemedy(advertised netip.AddrPort) string {
	if advertised.Port() == apiPort {
		return fmt.Sprintf("without the port in --advertise: %d is the API's, and gossip's is %d", apiPort, DefaultPort)
	}
	return fmt.Sprintf("with --advertise and an address that others reach, and open its port %d for TCP and UDP", advertised.Port())
}

// complained is the sentence of a node that another one tells about itself.
func complained(theirs hello, from string, self netip.AddrPort) string {
	peer := who(theirs.Name, theirs.ID, from)
	switch theirs.Code {
	case codeDuplicate:
		return fmt.Sprintf("another process with this node's id wants to join from %s (%s says so); %s", theirs.Detail, peer, copied)
	case codeUnreachable:
		return fmt.Sprintf("%s cannot use the address that this node advertises, %s: %s; start this node %s", peer, self, theirs.Detail, reachRemedy(self))
	}
	return ""
}

func unknown(version string) string {
	if version == "" {
		return "unknown"
	}
	return version
}

// clockSkewMax is from when on a difference of clocks is told. Nothing depends on it but
// certificates, which bear more than a day.
const clockSkewMax = time.Minute

// clockWarning is the sentence for clocks that differ, or "".
func clockWarning(theirs hello, at string, here time.Time) string {
	skew := time.Unix(0, theirs.Clock).Sub(here).Round(time.Second)
	direction := "ahead of"
	if skew < 0 {
		direction = "behind"
	}
	if skew.Abs() < clockSkewMax {
		return ""
	}
	return fmt.Sprintf("the clock of %s is %v %s this node's; log timestamps will disagree, and connections fail at three days of skew: synchronize the clocks with NTP", who(theirs.Name, theirs.ID, at), skew.Abs(), direction)
}
