package quorum

import (
	"testing"
	"testing/synctest"
	"time"

	"tandem/cluster/member"
)

// clone starts a copy of a node's directory under another id.
func (n *node) clone(i int, join bool) *node {
	return n.w.node(i, func(c *Config) { c.Join = join }).restore(n.backUp()).start()
}

func TestTheCloneOfALoneNodeContinuesAndCanJoinIt(t *testing.T) {
	for _, join := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t)
			defer w.stopAll()
			original := w.cluster(1, nil)[0]
			changesBeforeBackup(original)
			w.change(func() {
				w.cut[[2]member.ID{nodeID(1), nodeID(2)}] = true
				w.cut[[2]member.ID{nodeID(2), nodeID(1)}] = true
			})
			clone := original.clone(2, join)
			changesAfterBackup(clone)
			w.converge([]*node{clone}, changedA+unchangedB)
			if clone.q.State().ClusterID == original.q.State().ClusterID {
				t.Error("the clone leads a second copy of its original's cluster")
			}
			changesAfterRestore(original)
			w.heal()
			w.converge([]*node{original, clone}, changedA+changedB)
			if !all([]*node{original, clone}, noProblems)() {
				t.Errorf("problems: %q", clone.q.Status().Problems)
			}
		})
	}
}

// Releases up to 0.4.0 wrote a memo without its author and without a history.
func TestTheCloneOfALoneNodeOfAnEarlierRelease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		defer w.stopAll()
		original := w.cluster(1, nil)[0]
		original.change(oneOfEach)
		original.shutDown()
		m, err := readMemo(original.dir)
		must(t, err)
		must(t, memo{realm: m.realm, Voters: m.Voters, Machine: &machine{State: m.Machine.State, Nodes: m.Machine.Nodes}}.write(original.dir))
		w.converge([]*node{original.clone(2, false)}, summary(m.Machine.State))
	})
}

func TestTheCloneOfAMemberJoinsAsANewNode(t *testing.T) {
	for cloned := range 2 {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t)
			nodes := w.cluster(2, nil)
			defer w.stopAll()
			changesBeforeBackup(nodes[0])
			clone := w.node(3, nil).restore(nodes[cloned].backUp())
			changesAfterBackup(nodes[0])
			w.change(func() {
				for _, n := range nodes {
					w.cut[[2]member.ID{n.id, clone.id}] = true
					w.cut[[2]member.ID{clone.id, n.id}] = true
				}
			})
			clone.start()
			wait(time.Minute)
			if clone.q.Status().HasQuorum {
				t.Error("the clone leads on its own")
			}
			w.heal()
			nodes = append(nodes, clone)
			w.converge(nodes, changedA+unchangedB)
			if s := clone.q.Status(); s.Generation != 1 || len(s.Problems) > 0 {
				t.Errorf("status %+v", s)
			}
		})
	}
}
