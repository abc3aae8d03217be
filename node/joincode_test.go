package node_test

import (
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"tandem/cluster/quorum"
	"tandem/internal/household"
	"tandem/node"
	"tandem/node/nodetest"
)

// nextCode waits until a machine shows a code other than the last.
func nextCode(m *household.Machine, last string) string {
	m.Until("it shows a code", func(node.Status) bool { return m.Code() != last })
	return m.Code()
}

func enterCode(t *testing.T, on *household.Machine, code, want string) {
	t.Helper()
	status, body := on.PostAs(ownersKey(on), "/admin/cluster/admit", fmt.Sprintf(`{"code":%q,"secret":%q}`, code, on.Secret()))
	if !strings.Contains(body, want) {
		t.Errorf("on %s: %d %s; want %s", on.Spec.Name, status, body, want)
	}
}

func admitByCode(t *testing.T, on, m *household.Machine) {
	t.Helper()
	var entering sync.WaitGroup
	defer entering.Wait()
	entering.Go(func() { enterCode(t, on, strings.ToLower(m.Code()), `"joined":true`) })
	m.AwaitAdmission()
}

func TestJoinByCodeOnAnyMember(t *testing.T) {
	household.RunAlways(t, func(t *testing.T, h *household.House) {
		members := h.StartCluster(2, tinySpec(h, says("x"), ""))
		first, second := members[0], members[1]
		attic := h.Start(household.Spec{Name: "attic", NoSecret: true, Flags: "--join " + first.GossipAddr()})
		expired := nextCode(attic, "")
		enterCode(t, attic, expired, "own_code")
		enterCode(t, second, expired[1:], "invalid_code")
		enterCode(t, second, strings.Repeat("7", 26), "unknown_code")
		attic.SetClockOffset(15 * time.Minute)
		code := nextCode(attic, expired)
		attic.SetClockOffset(0)
		enterCode(t, second, expired, "expired_code")
		if c := layoutStatus(first).Cluster; len(c.Members) != 2 || len(c.Problems) > 0 || attic.Secret() == first.Secret() {
			t.Fatalf("before the code is entered, the member has %d members and the problems %q", len(c.Members), c.Problems)
		}

		admitByCode(t, second, attic)
		if ready := attic.ReadyLine(); !strings.Contains(ready, " "+nodetest.Model+" answers") {
			t.Errorf("it does not serve the cluster's default model: %s", ready)
		}
		if _, log := attic.Get("/admin/logs"); strings.Contains(log, "level=WARN") || strings.Contains(log, "level=ERROR") || strings.Contains(log, code) {
			t.Errorf("its log has a warning or the code: %s", log)
		}
		enterCode(t, first, code, "used_code")
		enterCode(t, second, code, "used_code")
		attic.Restart()
		seesAll(attic, 3)
		if attic.Code() != code {
			t.Error("it has shown a code after its restart")
		}
	})
}

func TestACodeEnteredOnTwoMembersAtOnce(t *testing.T) {
	for _, lag := range []time.Duration{0, 200 * time.Microsecond, 100 * time.Millisecond} {
		household.Run(t, func(t *testing.T, h *household.House) {
			members := h.StartCluster(3, tinySpec(h, says("x"), ""))
			attic := h.Start(household.Spec{NoSecret: true, Flags: "--join " + members[0].GossipAddr()})
			code := nextCode(attic, "")
			time.Sleep(300 * time.Millisecond) // between two of its polls
			statuses := make(chan int, 2)
			for _, m := range members[1:] {
				go func() {
					status, _ := m.PostAs(ownersKey(m), "/admin/cluster/admit", fmt.Sprintf(`{"code":%q,"secret":%q}`, code, m.Secret()))
					statuses <- status
				}()
				time.Sleep(lag)
			}
			attic.AwaitAdmission()
			if a, b := <-statuses, <-statuses; (a == 200) == (b == 200) {
				t.Errorf("%v apart: %d and %d, want one success", lag, a, b)
			}
		})
	}
}

func TestACodeNamesTheMemberThatIsOff(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		members := h.StartCluster(3, tinySpec(h, says("x"), ""))
		attic := h.Start(household.Spec{NoSecret: true, Flags: "--join " + members[2].GossipAddr()})
		code := nextCode(attic, "")
		members[2].Kill()
		time.Sleep(time.Minute)
		enterCode(t, members[0], code, "n3 is away; if --join names it")
	})
}

func TestJoinAsPeopleTypeIt(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		desk := h.Start(tinySpec(h, says("x"), ""))
		host := strings.TrimSuffix(desk.GossipAddr(), ":9495")
		attic := h.Start(household.Spec{NoSecret: true, Flags: "--join " + host + ":9494"})
		nextCode(attic, "")
		admitByCode(t, desk, attic)

		lost := h.Start(household.Spec{NoSecret: true, Flags: "--join " + host + ":9"})
		saysProblem(lost, "or `auto` to search this network")
		elapse(time.Minute)
		if _, log := lost.Get("/admin/logs"); strings.Contains(log, "cluster recover") || !strings.Contains(log, "waiting to join") {
			t.Errorf("its log: %s", log)
		}
	})
}

func TestJoinWithTheOwnAddress(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		const warning = "this machine's own address"
		spec := tinySpec(h, says("x"), "")
		spec.Configure = func(c *node.Config) { c.Join = []string{c.Gossip} }
		desk := h.Start(spec)
		saysProblem(desk, warning)
		elapse(time.Minute)
		for _, route := range []string{"/admin/logs", "/admin/status"} {
			if _, text := desk.Get(route); strings.Contains(text, "cluster recover") {
				t.Errorf("%s: %s", route, text)
			}
		}
		h.Start(tinySpec(h, says("x"), "")) // all machines may have the same settings
		h.Settle()
		if _, status := desk.Get("/admin/status"); strings.Contains(status, warning) {
			t.Errorf("with a peer: %s", status)
		}
	})
}

func TestJoinByCodeAfterServingAlone(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		spec := tinySpec(h, says("x"), "")
		spec.NoSecret, spec.Alone = true, true
		attic := h.Start(spec)
		seesAll(attic, 1)
		adminJSON[any](t, attic, "", "/admin/keys/create", `{"name":"mine"}`)
		own := attic.Secret()
		spec.Configure = onTheNetwork
		first := h.Start(spec)
		attic.Spec.Flags += " --join " + first.GossipAddr()
		attic.Restart()
		code := nextCode(attic, "")

		attic.SetDiskExhausted(true)
		enterCode(t, first, code, `"joined":false`)
		attic.SetDiskExhausted(false)
		code = nextCode(attic, code)
		attic.SetUnplugged(true)
		enterCode(t, first, code, "unknown_code")
		attic.SetUnplugged(false)
		if _, keys := attic.Get("/admin/keys"); attic.Secret() != own || !strings.Contains(keys, "mine") {
			t.Fatalf("waiting has cost it its secret or its keys: %s", keys)
		}

		admitByCode(t, first, attic)
		attic.Until("it requires the cluster's key", func(node.Status) bool { return !accepts(t, attic, "") && accepts(t, attic, ownersKey(first)) })
		if !quorum.HasOwnerData(filepath.Join(attic.DataDir(), "raft-alone")) {
			t.Error("its own state was not kept")
		}
	})
}

func TestNoCodeTakesAMachineFromItsCluster(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		foreign := h.Start(household.Spec{NoSecret: true})
		join := "--model tandem-tiny --join "
		given := h.Start(household.Spec{Flags: join + foreign.GossipAddr()})
		saysProblem(given, "another cluster secret")
		given.Shutdown()

		// A waiting machine gets a peer.
		desk := h.Start(household.Spec{NoSecret: true, Flags: join + foreign.GossipAddr()})
		attic := h.Start(household.Spec{NoSecret: true, Flags: join + desk.GossipAddr()})
		code := nextCode(desk, "")
		nextCode(attic, "")
		admitByCode(t, desk, attic)
		enterCode(t, foreign, code, "unknown_code")
		attic.Shutdown()
		desk.Restart()
		saysProblem(desk, "another cluster secret")
		if desk.AwaitsCode() || given.AwaitsCode() || desk.Secret() != attic.Secret() {
			t.Error("a machine with a peer or a given secret has offered to replace its secret")
		}
	})
}
