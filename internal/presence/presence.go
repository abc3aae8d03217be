// Package presence derives the status of a node, and says what each status allows. Routing, the
// planners, Raft and the commands ask it instead of comparing states.
package presence

import "tandem/cluster/member"

// Abilities is what may be asked of a node.
type Abilities struct {
	TakesRequests bool // new ones, without being woken
	Responds      bool // to calls, such as those of a command
	LendsKV       bool
	LendsFiles    bool
	ListsModels   bool // otherwise they are shown as away
	Votes         bool
	CanBeWoken    bool
}

// Of is the table. A paused node is draining; a failed or stopped one is away, and allows nothing.
func Of(status member.State) Abilities {
	switch status {
	case member.Alive:
		return Abilities{TakesRequests: true, Responds: true, LendsKV: true, LendsFiles: true, ListsModels: true, Votes: true}
	case member.Draining:
		return Abilities{Responds: true, LendsKV: true, LendsFiles: true, ListsModels: true, Votes: true}
	case member.Sleeping:
		return Abilities{ListsModels: true, CanBeWoken: true}
	}
	return Abilities{}
}

// Evidence is what is known of a node.
type Evidence struct {
	Gossip    member.State // "" if gossip does not know the node
	Announced bool         // its sleep, and has not reported since
	// Presumed says that it runs with --sleep-after, has stopped responding, and has not reported
	// since. Its owner or its system may have suspended it, which gossip cannot tell from a failure.
	Presumed bool
}

// Status is the one status of a node.
func (e Evidence) Status() member.State {
	switch {
	case e.Announced, e.Presumed:
		return member.Sleeping
	case e.Gossip == "":
		return member.Left
	}
	return e.Gossip
}
