package quorum

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
)

func TestOnlyALeaderWarnsOfAFailedChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log, err := os.Create(filepath.Join(t.TempDir(), "log"))
		if err != nil {
			t.Fatal(err)
		}
		defer log.Close()
		w := newWorld(t)
		nodes := w.cluster(3, func(c *Config) { c.Logger = slog.New(slog.NewTextHandler(log, nil)) })
		defer w.stopAll()
		warns := func(n *node, s step) bool {
			k, err := n.q.current()
			if err != nil {
				t.Fatal(err)
			}
			n.q.attempt(k, s)
			logged, err := os.ReadFile(log.Name())
			if err != nil {
				t.Fatal(err)
			}
			return strings.Contains(string(logged), "cannot "+string(s.action)+" a node")
		}

		leader, stranger := w.leader(nodes), nodeID(9)
		follower := nodes[0]
		if follower == leader {
			follower = nodes[1]
		}
		for _, action := range []action{actLetIn, actAdd, actPromote, actRemove} {
			if warns(follower, step{action: action, id: stranger, incarnation: token()}) {
				t.Errorf("a node that does not lead warns that it cannot %s a node", action)
			}
		}
		var leaving sync.WaitGroup
		leaving.Go(func() {
			wait(leader.q.cfg.tick() / 10) // the transfer has begun
			follower.leave()
		})
		if warns(leader, step{action: actHandOver, id: follower.id}) {
			t.Error("the leader warns of a transfer to a node that was stopped meanwhile")
		}
		leaving.Wait()
		if !warns(leader, step{action: actHandOver, id: stranger}) {
			t.Error("the leader does not warn of a transfer to an unreachable node")
		}
	})
}
