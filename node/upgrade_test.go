package node_test

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/internal/platform"
	"tandem/internal/program"
	"tandem/internal/sockets"
	"tandem/node"
)

// installation is a machine's program. The household restarts its node in place of exec.
type installation struct {
	*household.Machine
	version string
	start   program.Start
	broken  bool // the new program fails its trial here
}

// runningProgram is one process of an installation.
type runningProgram struct {
	version string
	start   program.Start
	network sockets.Network
}

func (p runningProgram) Version() string                                     { return p.version }
func (p runningProgram) Start() program.Start                                { return p.start }
func (p runningProgram) Listen(at string) (net.Listener, error)              { return sockets.Listen(p.network, at) }
func (runningProgram) Hold(net.Listener) error                               { return nil }
func (runningProgram) Manual(string) string                                  { return "" }
func (runningProgram) Prepare(context.Context, string, string, string) error { return nil }

func (in *installation) store() program.Store { return program.Store{DataDir: in.DataDir()} }

func installAll(h *household.House, count int) (all []*installation) {
	for range count {
		in := &installation{version: "0.5.0"}
		in.Machine = h.Start(household.Spec{Configure: func(c *node.Config) { c.Program = runningProgram{in.version, in.start, c.Network} }})
		all = append(all, in)
	}
	h.Settle()
	return all
}

// orderUpgrade is `tandem upgrade` on a machine.
func orderUpgrade(t *testing.T, in *installation, version string) {
	t.Helper()
	content := strings.Repeat(version, 100_000)
	b := program.Build{Platform: platform.Name, SHA256: fmt.Sprintf("%x", sha256.Sum256([]byte(content))), Size: int64(len(content))}
	err := in.store().Add(b, func(w io.Writer) error { _, err := io.WriteString(w, content); return err })
	if err = errors.Join(err, in.store().Issue(version, []program.Build{b}, time.Now())); err != nil {
		t.Fatal(err)
	}
	if status, _, body := in.Post("/admin/cluster/upgrade", "{}"); status != http.StatusOK {
		t.Fatalf("%d %s", status, body)
	}
}

func allowUpgrades(t *testing.T, from *installation, on ...*installation) {
	t.Helper()
	key, err := from.store().KeyID()
	for _, in := range on {
		err = errors.Join(err, in.store().SetAllowed(key, true))
	}
	if err != nil {
		t.Fatal(err)
	}
}

// playRestarts restarts the nodes that end for an upgrade, for two minutes, and returns their order.
func playRestarts(t *testing.T, all []*installation) (order []string) {
	t.Helper()
	for range 120 {
		time.Sleep(time.Second)
		for _, in := range all {
			if !in.Running() || !in.AwaitsUpgrade() {
				continue
			}
			in.Shutdown()
			time.Sleep(20 * time.Second) // the trial
			for _, other := range all {
				if other.Running() && other.AwaitsUpgrade() {
					t.Errorf("%s has stopped while %s was on trial", other.Name, in.Name)
				}
			}
			if attempt := in.store().Attempt(); !in.broken {
				in.version = attempt.Version
			}
			in.start = program.AfterTrial
			in.Start()
			order = append(order, in.Name)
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

func TestUpgradeGoesNodeByNode(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		all := installAll(h, 4)
		leader := all[1]
		expect := func(restarts, states string) {
			t.Helper()
			if order, got := strings.Join(playRestarts(t, all), " "), upgradeStates(t, leader); order != restarts || got != states {
				t.Fatalf("restarted %q, want %q\nstates %q\nwant   %q", order, restarts, got, states)
			}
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

		all[0].broken = true
		orderUpgrade(t, leader, "0.7.0")
		expect("n2 n1", "open false, n2 done, n1 failed, n3 waiting, n4 waiting")
	})
}
