package quorum

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"tandem/cluster/member"
)

// firstStaysOn makes node 1 the server, to which the vote of a pair returns.
func firstStaysOn(c *Config) {
	if c.Self == nodeID(1) {
		c.Steadiness = 1
	}
}

// backUp copies a node's directory, whether the node runs or not.
func (n *node) backUp() (backup string) {
	n.w.t.Helper()
	synctest.Wait()
	backup = n.w.t.TempDir()
	must(n.w.t, os.CopyFS(backup, os.DirFS(n.dir)))
	return backup
}

// restore replaces the directory of a node that does not run.
func (n *node) restore(backup string) *node {
	n.w.t.Helper()
	must(n.w.t, os.RemoveAll(n.dir))
	must(n.w.t, os.CopyFS(n.dir, os.DirFS(backup)))
	return n
}

func (n *node) changeAll(changes []Change, err error) {
	n.w.t.Helper()
	must(n.w.t, err)
	for _, c := range changes {
		n.change(c)
	}
}

func (n *node) alias(name, model string) {
	n.w.t.Helper()
	n.changeAll(n.q.State().SetAlias(Alias{Name: name, Models: []string{model}}))
}

func set(name, value string) Change { return Change{Set: map[string]string{name: value}} }

// summary lists what the owner sees of a state.
func summary(s State) string {
	var lines []string
	for name, value := range s.Settings {
		lines = append(lines, name+"="+value)
	}
	for model := range s.Assignments {
		lines = append(lines, "assigned:"+model)
	}
	for _, a := range s.Aliases() {
		lines = append(lines, "alias:"+a.Name+">"+a.Models[0])
	}
	for _, p := range s.ModelPins() {
		lines = append(lines, fmt.Sprintf("pinned:%s*%d", p.Model, p.Replicas))
	}
	for prefix, list := range map[string][]string{"key:": s.APIKeys(), "prefix:": s.PrefixPins(), "revoked:": s.Revocations} {
		for _, entry := range list {
			lines = append(lines, prefix+entry)
		}
	}
	return strings.Join(sortedSet(lines), " ")
}

// converge waits until the nodes are one cluster with the wanted summary, and checks that this lasts.
func (w *world) converge(nodes []*node, want string) {
	w.t.Helper()
	want = strings.Join(sortedSet(strings.Fields(want)), " ")
	begin := time.Now()
	done := func() bool {
		return w.settled(nodes, len(nodes)) && w.equal(nodes) && summary(nodes[0].q.State()) == want
	}
	for !done() && time.Since(begin) < 30*time.Second {
		wait(100 * time.Millisecond)
	}
	wait(10 * time.Second)
	if !done() {
		for _, n := range nodes {
			w.t.Errorf("node %s has\n%s\nwant\n%s\nstatus %+v", n.id[30:], summary(n.q.State()), want, n.q.Status())
		}
	}
}

// changesBeforeBackup makes entries of every kind. Later changes replace and delete them, and add others.
func changesBeforeBackup(n *node) {
	n.change(Change{Set: map[string]string{"slo_ttft_ms": "600", "slo_itl_ms": "60", "disagg": "never"}})
	for _, name := range []string{"a", "b"} {
		n.change(AddAPIKey(name))
		n.change(Change{Assign: &Assignment{Model: name, Digest: "d", All: true}})
		n.alias(name, "old")
		n.alias("gone-"+name, "old")
		n.changeAll(n.q.State().PinModel(ModelPin{Model: name, Replicas: 1}))
	}
}

func changeEach(n *node, name string) {
	n.change(DeleteAPIKey(name, "fp-"+name))
	n.change(AddAPIKey("new-" + name))
	n.change(Change{Assign: &Assignment{Model: name}})
	n.change(Change{Assign: &Assignment{Model: "new-" + name, Digest: "d", All: true}})
	n.alias(name, "new")
	n.changeAll(n.q.State().DeleteAlias("gone-"+name), nil)
	n.changeAll(n.q.State().PinModel(ModelPin{Model: name, Replicas: 2}))
	n.change(Change{Pin: name})
}

func changesAfterBackup(n *node) {
	changeEach(n, "a")
	n.change(set("slo_ttft_ms", "700"))
}

func changesAfterRestore(n *node) {
	changeEach(n, "b")
	n.change(Change{Set: map[string]string{"slo_itl_ms": "70", "disagg": ""}})
}

const (
	changedA    = "slo_ttft_ms=700 key:new-a revoked:fp-a assigned:new-a alias:a>new pinned:a*2 prefix:a "
	changedB    = "slo_itl_ms=70 key:new-b revoked:fp-b assigned:new-b alias:b>new pinned:b*2 prefix:b "
	unchangedB  = "slo_itl_ms=60 disagg=never key:b assigned:b alias:b>old alias:gone-b>old pinned:b*1 "
	rollbackSay = "lacked changes that"
)

func TestARolledBackVoterTakesThePeersState(t *testing.T) {
	type scenario struct {
		stoppedBackup bool // the backup says that the laptop has the vote
		cleanStop     bool // the laptop has the vote at the restore
		ownChanges    bool // the server makes changes before it meets the laptop
		laptopRestart bool // the laptop knows its state from its disk only
	}
	for name, s := range map[string]scenario{
		"snapshot":                        {},
		"snapshot, laptop restarted":      {laptopRestart: true},
		"snapshot, laptop leads":          {cleanStop: true},
		"stopped backup":                  {stoppedBackup: true},
		"stopped backup, laptop restarts": {stoppedBackup: true, laptopRestart: true},
		"diverged":                        {ownChanges: true},
		"diverged, laptop restarted":      {ownChanges: true, laptopRestart: true},
		"diverged, laptop leads":          {ownChanges: true, cleanStop: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t)
				var events atomic.Int32
				nodes := w.cluster(2, func(c *Config) {
					firstStaysOn(c)
					c.RolledBack = func(member.ID, string) { events.Add(1) }
				})
				defer w.stopAll()
				server, laptop := nodes[0], nodes[1]
				changesBeforeBackup(server)
				if s.stoppedBackup {
					server.shutDown()
				}
				backup := server.backUp()
				if s.stoppedBackup {
					server.start()
					w.until(time.Minute, "the vote returns", votersAre(laptop, server))
				}
				changesAfterBackup(server)
				if s.cleanStop {
					server.shutDown()
				} else {
					server.kill()
				}
				if s.laptopRestart {
					laptop.kill()
					laptop.start()
				}
				want := changedA + unchangedB
				// A laptop that leads could otherwise repair the server's log before either notices.
				apart := s.ownChanges || s.cleanStop
				if apart {
					w.split([]int{1}, []int{2})
				}
				server.restore(backup).start()
				if s.ownChanges {
					changesAfterRestore(server)
					want = changedA + changedB
				}
				if apart {
					w.until(time.Minute, "the server leads itself", func() bool { return server.q.Status().HasQuorum })
					wait(time.Second) // until it has applied the first entry of its term
					w.heal()
				}
				w.converge(nodes, want)
				w.until(time.Minute, "the vote returns", votersAre(laptop, server))
				w.until(time.Minute, "both report it, and nothing else", all(nodes, reports(rollbackSay, "n01", "n02")))
				if events.Load() != 1 {
					t.Errorf("%d events, want 1", events.Load())
				}
			})
		})
	}
}

// If the leader's entries arrive before its card, the voter catches up as any follower does.
func TestARolledBackVoterThatTheLeaderReachesAtOnce(t *testing.T) {
	for _, delay := range []time.Duration{0, time.Millisecond, 300 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t)
			w.forwardDelay = delay
			nodes := w.cluster(2, firstStaysOn)
			defer w.stopAll()
			server, laptop := nodes[0], nodes[1]
			changesBeforeBackup(server)
			backup := server.backUp()
			changesAfterBackup(server)
			server.shutDown()
			server.restore(backup).start()
			w.converge(nodes, changedA+unchangedB)
			w.until(time.Minute, "the vote returns", votersAre(laptop, server))
			if server.q.Status().Generation > 1 {
				w.until(time.Minute, "both report the new generation's cause", all(nodes, reports(rollbackSay, "n01", "n02")))
			}
		})
	}
}

// Only the vote has moved since the backup, so neither node has applied more than the other.
func TestARollbackThatForgetsOnlyTheVote(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		nodes := w.cluster(2, firstStaysOn)
		defer w.stopAll()
		server, laptop := nodes[0], nodes[1]
		server.change(set("disagg", "never"))
		backup := laptop.backUp()
		server.shutDown()
		laptop.kill()
		laptop.restore(backup).start()
		server.start()
		w.converge(nodes, "disagg=never")
		laptop.change(set("disagg", "always"))
	})
}

// The backup has the store that was later admitted, but no cluster yet.
func TestARollbackToBeforeTheAdmission(t *testing.T) {
	for size := 2; size <= 3; size++ {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t)
			defer w.stopAll()
			late := w.node(size, func(c *Config) { c.Join, c.Steadiness = true, 1 }).start()
			backup := late.backUp()
			late.kill()
			nodes := append(w.cluster(size-1, nil), late.start())
			nodes[0].change(set("disagg", "never"))
			w.until(time.Minute, "it leads or votes", func() bool {
				return slices.Contains(nodes[0].q.Status().Voters, nodeID(size)) && w.settled(nodes, size)
			})
			late.kill()
			late.restore(backup).start()
			w.converge(nodes, "disagg=never")
			late.change(set("disagg", "always"))
		})
	}
}

func TestRollbackKeepsThePeersValueInAConflictAndReportsIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		nodes := w.cluster(2, firstStaysOn)
		defer w.stopAll()
		server := nodes[0]
		backup := server.backUp()
		server.change(set("disagg", "never"))
		server.alias("chat", "theirs")
		server.kill()
		w.split([]int{1}, []int{2})
		server.restore(backup).start()
		server.change(set("disagg", "always"))
		server.alias("chat", "mine")
		w.heal()
		w.converge(nodes, "disagg=never alias:chat>theirs")
		problems := strings.Join(server.q.Status().Problems, "\n")
		for _, want := range []string{"dropped", "disagg=always (now never)", "alias chat for mine"} {
			if !strings.Contains(problems, want) {
				t.Errorf("the status lacks %q: %s", want, problems)
			}
		}
		aged := *server.q.rollback.Load()
		aged.at = time.Now().Add(-rollbackShownFor)
		server.q.rollback.Store(&aged)
		if !reports("dropped")(server) {
			t.Errorf("after a day: %q", server.q.Status().Problems)
		}
	})
}

// The second restore meets a generation in which the server has the only vote again.
func TestTheSameSnapshotIsRestoredTwice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		nodes := w.cluster(2, firstStaysOn)
		defer w.stopAll()
		server, laptop := nodes[0], nodes[1]
		backup := server.backUp()
		for _, want := range []string{"prefix:own", "prefix:own prefix:shared"} {
			server.change(Change{Unpin: "own"})
			if strings.Contains(want, "shared") {
				server.change(Change{Pin: "shared"})
			}
			server.kill()
			w.split([]int{1}, []int{2})
			server.restore(backup).start().change(Change{Pin: "own"})
			w.heal()
			w.converge(nodes, want)
			w.until(time.Minute, "the vote returns", votersAre(laptop, server))
			w.until(time.Minute, "reported", all(nodes, reports(rollbackSay)))
		}
	})
}

// Both sides make more changes than the machine remembers ids of, and than fit between two snapshots.
func TestRollbackOverManyChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		nodes := w.cluster(2, firstStaysOn)
		defer w.stopAll()
		server := nodes[0]
		busy := func() {
			for range recentMax + 10 {
				server.change(Change{Unpin: "none"})
			}
			wait(time.Minute)
		}
		changesBeforeBackup(server)
		backup := server.backUp()
		changesAfterBackup(server)
		busy()
		server.kill()
		w.split([]int{1}, []int{2})
		changesAfterRestore(server.restore(backup).start())
		busy()
		w.heal()
		w.converge(nodes, changedA+changedB)
	})
}

// The server returns to a time when it was alone, in a cluster that has three voters by now.
func TestRollbackInALargerCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		defer w.stopAll()
		nodes := w.cluster(1, nil)
		server := nodes[0]
		changesBeforeBackup(server)
		backup := server.backUp()
		for i := 2; i <= 3; i++ {
			nodes = append(nodes, w.node(i, func(c *Config) { c.Join = true }).start())
		}
		w.until(time.Minute, "three voters", func() bool { return w.settled(nodes, 3) })
		server.kill()
		w.split([]int{1}, []int{2, 3})
		changesAfterBackup(w.leader(nodes))
		changesAfterRestore(server.restore(backup).start())
		w.heal()
		w.converge(nodes, changedA+changedB)
	})
}

// The first peer that the server meets has missed changes that only a later one has.
func TestRollbackMeetsItsPeersInTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		nodes := w.cluster(3, firstStaysOn)
		defer w.stopAll()
		server := nodes[0]
		nodes[2].leave()
		w.until(time.Minute, "one voter", votersAre(server, server))
		backup := server.backUp()
		server.change(Change{Pin: "first"})
		nodes[1].leave()
		nodes[2].start()
		w.until(time.Minute, "a pair", func() bool { return w.settled([]*node{server, nodes[2]}, 2) })
		server.change(Change{Pin: "second"})
		nodes[2].kill()
		server.kill()
		server.restore(backup).start()
		nodes[1].start()
		w.converge(nodes[:2], "prefix:first")
		nodes[2].start()
		w.converge(nodes, "prefix:first prefix:second")
	})
}

func TestARolledBackFollowerSimplyCatchesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		nodes := w.cluster(2, firstStaysOn)
		defer w.stopAll()
		changesBeforeBackup(nodes[0])
		backup := nodes[1].backUp()
		changesAfterBackup(nodes[0])
		nodes[1].kill()
		nodes[1].restore(backup).start()
		w.converge(nodes, changedA+unchangedB)
		if s := nodes[0].q.Status(); s.Generation != 1 || len(s.Problems) > 0 {
			t.Errorf("status %+v", s)
		}
	})
}

func TestAChangeWaitsForASecondCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		var diskDelay atomic.Int64
		nodes := w.cluster(2, func(c *Config) {
			if c.Self == nodeID(2) {
				c.fault = func(string) error {
					wait(time.Duration(diskDelay.Load()))
					return nil
				}
			}
		})
		defer w.stopAll()
		server, laptop := nodes[0], nodes[1]
		timed := func(n *node, pin string) (took time.Duration, copied bool) {
			begin := time.Now()
			n.change(Change{Pin: pin})
			m, err := readMemo(laptop.dir)
			return time.Since(begin), err == nil && slices.Contains(m.Machine.State.Pins, pin)
		}
		diskDelay.Store(int64(700 * time.Millisecond))
		for _, n := range nodes {
			if _, copied := timed(n, "slow disk, made on "+string(n.id)); !copied {
				t.Errorf("node %s acknowledged a change before the laptop had it", n.id[30:])
			}
		}
		diskDelay.Store(0)
		wait(5 * time.Second)

		laptop.kill()
		if took, _ := timed(server, "away"); took > 0 {
			t.Errorf("waited %s for a node that is known to be away", took)
		}
		wait(time.Minute) // Raft's backoff is at its longest
		laptop.start()
		if took, copied := timed(server, "back"); !copied || took > time.Second {
			t.Errorf("right after the laptop's return: took %s, copied %v", took, copied)
		}

		w.change(func() { w.blind = true })
		w.freeze(2)
		if took, _ := timed(server, "unnoticed"); took != server.q.cfg.copyLimit() {
			t.Errorf("waited %s for a silent node, want %s", took, server.q.cfg.copyLimit())
		}
		time.AfterFunc(time.Second, func() { w.change(func() { w.blind = false }) })
		if took, _ := timed(server, "noticed"); took > 1200*time.Millisecond {
			t.Errorf("waited %s for a node whose loss was noticed after a second", took)
		}
	})
}

// releasedPeers shows a node its peers as releases up to 0.4.0, and the node to them likewise: cards and
// welcomes lose the fields that those do not know, and kindStore is an unknown request.
type releasedPeers struct{ Streams }

func (r releasedPeers) Forward(ctx context.Context, to member.ID, data []byte) ([]byte, error) {
	released := func(c *card) {
		c.Head = nil
		c.SoleVoter = ""
		c.Behind = ""
		c.RolledBack = ""
	}
	req, _ := decodeRequest(data) // this package has encoded it
	released(&req.Card)
	req.Kind = strings.Replace(req.Kind, kindStore, "unknown", 1)
	data, _ = json.Marshal(req)
	answer, err := r.Streams.Forward(ctx, to, data)
	if err != nil {
		return nil, err
	}
	res, _ := decodeResponse(answer)
	released(&res.Card)
	return json.Marshal(res)
}

func (r releasedPeers) Dial(ctx context.Context, to member.ID) (net.Conn, error) {
	conn, err := r.Streams.Dial(ctx, to)
	if err != nil {
		return nil, err
	}
	return &releasedWelcome{Conn: conn}, nil
}

type releasedWelcome struct {
	net.Conn
	welcome *bytes.Buffer // nil until it has arrived
}

func (c *releasedWelcome) Read(p []byte) (int, error) {
	if c.welcome == nil {
		var answer welcome
		if err := readFrame(c.Conn, &answer); err != nil {
			return 0, err
		}
		c.welcome = &bytes.Buffer{}
		_ = writeFrame(c.welcome, welcome{Refused: answer.Refused})
	}
	if c.welcome.Len() > 0 {
		return c.welcome.Read(p)
	}
	return c.Conn.Read(p)
}

func TestRollbackBesideAnOlderRelease(t *testing.T) {
	for _, laptopLeads := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t)
			nodes := w.cluster(2, func(c *Config) {
				firstStaysOn(c)
				c.Streams = releasedPeers{c.Streams}
			})
			defer w.stopAll()
			server, laptop := nodes[0], nodes[1]
			backup := server.backUp()
			server.change(Change{Pin: "shared"})
			if !slices.Contains(laptop.q.State().Pins, "shared") {
				t.Error("acknowledged before the laptop had it")
			}
			if laptopLeads {
				server.shutDown()
				server.restore(backup).start()
				w.converge(nodes, "prefix:shared")
				return
			}
			server.kill()
			server.restore(backup).start()
			w.until(10*time.Second, "the remedy is shown", all(nodes[:1], reports(rollbackSay, "older release", "cluster recover")))
			server.change(Change{Pin: "own"})
			server.change(Change{Pin: "more"})
			wait(time.Minute)
			must(t, laptop.q.Recover(t.Context()))
			w.converge(nodes, "prefix:shared prefix:own prefix:more")
			if !reports(rollbackSay, "takes that node's state")(server) {
				t.Errorf("after the remedy: %q", server.q.Status().Problems)
			}
		})
	}
}

// Random restarts, restores and partitions of a pair or of three nodes. A change is lost only if every
// disk that held it was rolled back.
func TestRollbacksLoseNothingThatADiskHolds(t *testing.T) {
	if testing.Short() {
		t.Skip("long property run")
	}
	for seed := range uint64(*runsFlag) {
		if *seedFlag != 0 {
			seed += *seedFlag
		}
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { randomRollbacks(t, rand.New(rand.NewPCG(seed, 2))) })
		})
	}
}

func randomRollbacks(t *testing.T, rng *rand.Rand) {
	w := newWorld(t)
	size := 2 + rng.IntN(4)/3
	nodes := w.cluster(size, firstStaysOn)
	defer w.stopAll()
	backups := map[*node][]string{}
	holders := map[string][]*node{}
	for i := range 40 {
		n := nodes[rng.IntN(size)]
		switch action := rng.IntN(9); {
		case action == 0:
			backups[n] = append(backups[n], n.backUp())
		case action == 1:
			w.split(randomGroups(rng, size)...)
		case action == 2:
			w.heal()
		case n.q == nil:
			if list := backups[n]; len(list) > 0 && action > 4 {
				n.restore(list[rng.IntN(len(list))])
				for pin := range holders {
					holders[pin] = slices.DeleteFunc(holders[pin], func(holder *node) bool { return holder == n })
				}
			}
			n.start()
		case action == 3:
			n.kill()
		case action == 4:
			n.shutDown()
		default:
			pin := fmt.Sprint(i)
			if n.q.Change(t.Context(), Change{Pin: pin}) == nil {
				synctest.Wait()
				holders[pin] = slices.DeleteFunc(slices.Clone(nodes), func(n *node) bool { return n.q == nil || !slices.Contains(n.q.State().Pins, pin) })
			}
		}
		wait(time.Duration(rng.IntN(6000)) * time.Millisecond)
	}
	w.heal()
	for _, n := range nodes {
		if n.q == nil {
			n.start()
		}
	}
	w.until(2*time.Minute, "all are equal, and nothing is lost", func() bool {
		pins := nodes[0].q.State().Pins
		for pin, list := range holders {
			if len(list) > 0 && !slices.Contains(pins, pin) {
				return false
			}
		}
		return w.settled(nodes, size) && w.equal(nodes)
	})
}

func randomChange(rng *rand.Rand, s State) []Change {
	word := func() string { return fmt.Sprint("w", rng.IntN(3)) }
	var changes []Change
	switch rng.IntN(10) {
	case 0:
		changes, _ = s.SetAlias(Alias{Name: word(), Models: []string{word()}})
	case 1:
		changes = s.DeleteAlias(word())
	case 2:
		changes, _ = s.PinModel(ModelPin{Model: word(), Replicas: rng.IntN(3)})
	case 3:
		changes = s.UnpinModel(word())
	case 4:
		changes = []Change{set(word(), word())}
	case 5:
		changes = []Change{set(word(), ""), {Assign: &Assignment{Model: word()}}}
	case 6:
		changes = []Change{{Assign: &Assignment{Model: word(), Digest: word(), All: true}}}
	case 7:
		changes = []Change{{Revoke: word(), Unrevoke: word()}}
	default:
		changes = []Change{{Pin: word(), Unpin: word()}}
	}
	return changes
}

// Two machines part at a random point. The history finds it, and the merge keeps what either has changed.
func TestRebaseKeepsTheChangesOfBothSides(t *testing.T) {
	rng := rand.New(rand.NewPCG(3, 4))
	advance := func(from *machine) *machine {
		data, err := encodeMachine(from)
		must(t, err)
		m, err := decodeMachine(data)
		must(t, err)
		for range rng.IntN(12) {
			for _, c := range randomChange(rng, m.State) {
				must(t, m.apply(command{ID: token(), Change: &c}))
			}
		}
		return m
	}
	for range 1000 {
		common := advance(newMachine())
		mine, theirs := advance(common), advance(common)
		shared, related := mine.lastShared(theirs)
		base, ok := mine.stateAfter(shared)
		was := entriesOf(common.State)
		if !related || !ok || shared != common.State.Changes || !reflect.DeepEqual(entriesOf(base), was) || !slices.Equal(base.Revocations, common.State.Revocations) {
			t.Fatalf("found command %d with %+v, want %+v", shared, base, common.State)
		}
		plan := rebase(base, mine.State, theirs.State)
		merged := theirs.State.clone()
		for _, c := range plan.changes {
			merged.change(c)
		}
		own, other, got := entriesOf(mine.State), entriesOf(theirs.State), entriesOf(merged)
		for _, side := range []map[string]stateEntry{was, own, other, got} {
			for name := range side {
				want := other[name].value
				changedHere, changedThere := own[name].value != was[name].value, want != was[name].value
				if changedHere && (!changedThere || want == "") {
					want = own[name].value
				}
				reported := slices.ContainsFunc(plan.conflicts, func(c Change) bool { return reflect.DeepEqual(c, own[name].set) })
				if got[name].value != want || changedHere && own[name].value != "" && own[name].value != want && !reported {
					t.Fatalf("%s: was %q, mine %q, theirs %q, merged %q, reported %v", name, was[name].value, own[name].value, other[name].value, got[name].value, reported)
				}
			}
		}
		for _, key := range slices.Concat(theirs.State.Revocations, mine.State.Revocations) {
			if !slices.Contains(merged.Revocations, key) && (slices.Contains(theirs.State.Revocations, key) || !slices.Contains(base.Revocations, key)) {
				t.Fatalf("the revocation of %s is lost", key)
			}
		}
	}
}

func TestHistoryIsBoundedAndDerivedForEarlierReleases(t *testing.T) {
	m := newMachine()
	for range historyMax + 10 {
		must(t, m.apply(command{ID: token(), Change: &Change{}}))
	}
	if _, ok := m.stateAfter(m.State.Changes - undoMax - 1); ok || len(m.History.Sums) != historyMax {
		t.Errorf("%d sums and %d undo records", len(m.History.Sums), len(m.History.Undo))
	}
	data, err := json.Marshal(map[string]any{"v": 1, "machine": map[string]any{"state": m.State, "recent": m.Recent}})
	must(t, err)
	released, err := decodeMachine(data)
	must(t, err)
	if shared, ok := released.lastShared(m); !ok || shared != m.State.Changes {
		t.Errorf("the last shared command is %d (%v), want %d", shared, ok, m.State.Changes)
	}
}
