package node_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/internal/program"
	"tandem/node"
	"tandem/node/engine"
)

// installation is a machine that can be upgraded.
type installation struct {
	*household.Machine
	failure error // of any trial here
}

func installAll(h *household.House, count int) (all []*installation) {
	for range count {
		all = append(all, &installation{Machine: h.Start(household.Spec{Version: "0.5.0"})})
	}
	h.Settle()
	return all
}

// orderUpgrade is `tandem upgrade` on a machine.
func orderUpgrade(t *testing.T, in *installation, version string) {
	t.Helper()
	if err := in.IssueUpgrade(version); err != nil {
		t.Fatal(err)
	}
	if status, _, body := in.Post("/admin/cluster/upgrade", "{}"); status != http.StatusOK {
		t.Fatalf("%d %s", status, body)
	}
}

func allowUpgrades(t *testing.T, from *installation, on ...*installation) {
	t.Helper()
	for _, in := range on {
		in.AllowUpgrades(from.Machine)
	}
}

// awaitTrial returns when a node has ended for its trial.
func (in *installation) awaitTrial(t *testing.T) {
	t.Helper()
	for began := time.Now(); !in.AwaitsUpgrade(); time.Sleep(time.Second) {
		if time.Since(began) > 4*time.Minute {
			t.Fatalf("%s does not get its turn", in.Name)
		}
	}
}

// interrupt switches a machine off during its trial.
func (in *installation) interrupt(t *testing.T) {
	t.Helper()
	in.awaitTrial(t)
	in.Shutdown()
}

// playRestarts restarts the nodes that end for an upgrade, and returns their order. It ends after
// two minutes, or when the leader has closed the upgrade.
func playRestarts(t *testing.T, leader *installation, all []*installation) (order []string) {
	t.Helper()
	for range 120 {
		time.Sleep(time.Second)
		for _, in := range all {
			if !in.AwaitsUpgrade() {
				continue
			}
			time.Sleep(20 * time.Second) // the trial
			for _, other := range all {
				if other != in && other.AwaitsUpgrade() {
					t.Errorf("%s has stopped while %s was on trial", other.Name, in.Name)
				}
			}
			in.EndTrial(in.failure)
			order = append(order, in.Name)
		}
		var progress node.UpgradeProgress
		if leader.Upgrades().Load(program.ProgressRecord, &progress) && !progress.Open {
			break
		}
	}
	return order
}

func upgradeStates(t *testing.T, leader *installation) string {
	t.Helper()
	var progress node.UpgradeProgress
	if _, body := leader.Get("/admin/cluster/upgrade"); json.Unmarshal([]byte(body), &progress) != nil {
		t.Fatal(body)
	}
	text := fmt.Sprint("open ", progress.Open)
	for _, n := range progress.Nodes {
		text += fmt.Sprintf(", %s %s", n.Name, n.State)
	}
	return text
}

func expectUpgrade(t *testing.T, leader *installation, all []*installation, restarts, states string) {
	t.Helper()
	if order, got := strings.Join(playRestarts(t, leader, all), " "), upgradeStates(t, leader); order != restarts || got != states {
		t.Fatalf("restarted %q, want %q\nstates %q\nwant   %q", order, restarts, got, states)
	}
}

func cancelUpgrade(t *testing.T, leader *installation) {
	t.Helper()
	request, _ := http.NewRequest(http.MethodDelete, leader.URL+"/admin/cluster/upgrade", nil)
	response, err := leader.Client.Do(request)
	if err != nil || response.StatusCode != http.StatusOK {
		t.Fatal(response, err)
	}
	response.Body.Close()
}

func TestUpgradeGoesNodeByNode(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		all := installAll(h, 4)
		leader := all[1]
		expect := func(restarts, states string) {
			t.Helper()
			expectUpgrade(t, leader, all, restarts, states)
		}
		if status, _, body := leader.Post("/admin/cluster/upgrade", "{}"); status != http.StatusForbidden {
			t.Errorf("without an order: %d %s", status, body)
		}
		allowUpgrades(t, leader, all[0], all[2])
		all[2].Shutdown()
		orderUpgrade(t, leader, "0.6.0")
		expect("n2 n1", "open true, n2 done, n1 done, n3 away, n4 not_allowed")

		all[2].Start()
		expect("n3", "open true, n2 done, n1 done, n3 done, n4 not_allowed")

		all[3].Post("/admin/cluster/pause", "{}")
		allowUpgrades(t, leader, all[3])
		expect("", "open true, n2 done, n1 done, n3 done, n4 waiting")
		all[3].Post("/admin/cluster/pause", `{"on": false}`)
		expect("n4", "open false, n2 done, n1 done, n3 done, n4 done")

		orderUpgrade(t, leader, "0.5.0")
		expect("", "open false, n2 skipped, n1 skipped, n3 skipped, n4 skipped")

		all[0].failure = errors.New("it is broken")
		orderUpgrade(t, leader, "0.7.0")
		expect("n2 n1", "open false, n2 done, n1 failed, n3 waiting, n4 waiting")

		if err := leader.Upgrades().IssueBack(time.Now()); err != nil {
			t.Fatal(err)
		}
		leader.Post("/admin/cluster/upgrade", "{}")
		expect("n2", "open false, n2 done, n1 done, n3 done, n4 done")
	})
}

func TestCancelledUpgradeBlocksNothing(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		all := installAll(h, 2)
		desk, laptop := all[0], all[1]
		allowUpgrades(t, desk, laptop)

		// During the leader's own turn, and with the next order before that has ended.
		orderUpgrade(t, desk, "0.6.0")
		time.Sleep(time.Second)
		cancelUpgrade(t, desk)
		orderUpgrade(t, desk, "0.7.0")
		expectUpgrade(t, desk, all, "n1 n1 n2", "open false, n1 done, n2 done")

		// During the turn of a machine that was switched off.
		laptop.Shutdown()
		laptop.Spec.Version = "0.6.0"
		laptop.Start()
		orderUpgrade(t, desk, "0.7.0")
		laptop.interrupt(t)
		cancelUpgrade(t, desk)
		laptop.Start()
		time.Sleep(30 * time.Second)
		expectUpgrade(t, desk, all, "", "open false, n1 done, n2 cancelled")

		// As release 0.5.0 has stored it.
		stuck := node.UpgradeProgress{Version: "0.7.0", Nodes: []node.UpgradeNode{{Name: "n1", State: "upgrading"}}}
		if err := desk.Upgrades().Save(program.ProgressRecord, stuck); err != nil {
			t.Fatal(err)
		}
		desk.Restart()
		expectUpgrade(t, desk, all, "", "open false, n1 done")
		orderUpgrade(t, desk, "0.7.0")
		expectUpgrade(t, desk, all, "n2", "open false, n1 done, n2 done")
	})
}

func TestInterruptedUpgradeGoesOn(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		all := installAll(h, 3)
		desk, laptop, attic := all[0], all[1], all[2]
		allowUpgrades(t, desk, laptop, attic)
		orderUpgrade(t, desk, "0.6.0")
		desk.interrupt(t)
		desk.Start()
		desk.interrupt(t)
		desk.Start()
		expectUpgrade(t, desk, all, "", "open false, n1 failed, n2 waiting, n3 waiting")

		orderUpgrade(t, desk, "0.6.0")
		expectUpgrade(t, desk, all[:1], "n1", "open true, n1 done, n2 upgrading, n3 waiting")
		laptop.interrupt(t)
		attic.awaitTrial(t)
		laptop.Start()
		expectUpgrade(t, desk, all, "n3 n2", "open false, n1 done, n2 done, n3 done")
	})
}

func TestClonesAndRemovedMachinesUpgradeNobody(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		all := installAll(h, 2)
		attic, desk := all[0], all[1]
		allowUpgrades(t, desk, attic)
		orderUpgrade(t, desk, "0.5.0")
		expectUpgrade(t, desk, all, "", "open false, n2 done, n1 done")
		expectRefusals := func(leader *installation, want string) {
			t.Helper()
			h.Settle()
			orderUpgrade(t, leader, "0.6.0")
			time.Sleep(5 * time.Second)
			if got := upgradeStates(t, leader); got != want {
				t.Fatalf("states %q, want %q", got, want)
			}
			cancelUpgrade(t, leader)
		}

		clone := &installation{Machine: h.Add(household.Spec{Version: "0.6.0"})}
		clone.CloneFrom(desk.Snapshot())
		clone.Start()
		key, _ := desk.Upgrades().KeyID()
		if own, _ := clone.Upgrades().KeyID(); own == key || upgradeStates(t, clone) != "open false" {
			t.Error("the clone has its original's key or order")
		}
		// A clone that release 0.5.0 has started still has the key.
		file := filepath.Join(clone.DataDir(), program.Dir, "key")
		if err := os.Rename(file+".original", file); err != nil {
			t.Fatal(err)
		}
		expectRefusals(clone, "open true, n3 done, n1 not_allowed, n2 not_allowed")

		desk.Shutdown()
		h.Settle()
		if status, _, body := clone.Post("/admin/cluster/remove", `{"node": "n2"}`); status != http.StatusOK {
			t.Fatal(status, body)
		}
		time.Sleep(10 * time.Second)
		desk.Spec.Version = "0.6.0"
		desk.Start()
		expectRefusals(desk, "open true, n2 done, n1 not_allowed, n3 done")
	})
}

func TestUpgradeTrialNeedsATokenAndTheGPU(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		healthy := household.Spec{Name: "desk", GPU: 8 << 30, Version: "0.5.0"}
		in := &installation{Machine: h.Start(healthy)}
		in.AwaitReady()
		orderUpgrade(t, in, "0.6.0")
		in.interrupt(t)
		for want, fault := range map[string]func(){
			"":                func() {},
			"0 of the 1 GPUs": func() { in.Spec.GPU = 0 },
			"on the CPU":      func() { in.Spec.GPU = 1 << 20 },
			"wrong kernel": func() {
				in.Spec.Engine.FailSample = func([]engine.Token, int) error { return errors.New("wrong kernel") }
			},
		} {
			in.Spec = healthy
			fault()
			in.StartTrial()
			<-in.Closed()
			in.Shutdown()
			var trial struct{ Error string }
			if !in.Upgrades().Load("trial.json", &trial) || !strings.Contains(trial.Error, want) || want == "" && trial.Error != "" {
				t.Errorf("the trial says %q, want %q", trial.Error, want)
			}
		}
	})
}
