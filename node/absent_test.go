package node_test

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/internal/sockets/memnet"
	"tandem/node"
	"tandem/node/engine/enginetest"
	"tandem/node/models/gguf/gguftest"
)

const helloCoder = `{"model":"coder","messages":[{"role":"user","content":"hi"}],"max_tokens":2}`

// coderFile is a version of a small model.
func coderFile(t *testing.T, version uint64) []byte {
	w := gguftest.Llama().Writer()
	w.Set(enginetest.WeightsKey, version)
	file, err := w.Bytes()
	if err != nil {
		t.Fatal(err)
	}
	return file
}

func mustPost(t *testing.T, n *household.Machine, path, body string) string {
	t.Helper()
	status, _, data := n.Post(path, body)
	if status != http.StatusOK {
		t.Fatalf("%s %s on %s: %d %s", path, body, n.Name, status, data)
	}
	return data
}

func pullCoder(t *testing.T, nodes ...*household.Machine) (last string) {
	t.Helper()
	for _, n := range nodes {
		last = mustPost(t, n, "/api/pull", `{"model":"coder"}`)
		time.Sleep(5 * time.Second)
	}
	return last
}

func listsCoder(n *household.Machine) bool {
	_, list := n.Get("/api/tags")
	return strings.Contains(list, `"coder`)
}

func TestANodeThatItsOwnerSuspendsIsWoken(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		h.Publish("coder", coderFile(t, 1))
		hub, desk := h.Start(household.Spec{Name: "hub", Flags: noCopies}), h.Start(household.Spec{Name: "desk", Flags: "--sleep-after 20m"})
		h.Settle()
		pullCoder(t, desk)
		desk.Suspend()
		untilAsleep(desk, hub)
		hub.Restart()
		late := h.Start(household.Spec{Name: "late", Flags: "--model " + h.Tiny})
		untilAsleep(desk, hub, late)
		mustPost(t, late, "/v1/chat/completions", helloCoder)
		if wakes := len(desk.Wakes()); wakes != 1 {
			t.Errorf("woken %d times, want once", wakes)
		}
		h.Settle()
	})
}

func TestNodesThatPresumeEachOtherAsleepMeetAgain(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		nodes := h.StartCluster(2, household.Spec{Flags: "--sleep-after 2h"})
		nodes[1].SetUnplugged(true)
		time.Sleep(time.Minute)
		nodes[1].SetUnplugged(false)
		h.Settle()
	})
}

func TestARequestLeavesASleeperThatDoesNotWake(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		h.Publish("coder", coderFile(t, 1))
		hub, desk := h.Start(household.Spec{Name: "hub", Flags: noCopies}), h.Start(household.Spec{Name: "desk", Flags: "--sleep-after 1m"})
		other := h.Start(household.Spec{Name: "other"})
		h.Settle()
		pullCoder(t, desk, other)
		mustPost(t, other, "/admin/cluster/drain", `{"on":true}`)
		untilAsleep(desk, hub)
		desk.SetUnplugged(true)
		const undrained = 5 * time.Second
		began := time.Now()
		time.AfterFunc(undrained, func() { other.Post("/admin/cluster/drain", `{"on":false}`) })
		mustPost(t, hub, "/v1/chat/completions", helloCoder)
		if took := time.Since(began); took < undrained || took > 3*undrained {
			t.Errorf("answered after %v, although another node could from %v on", took, undrained)
		}
	})
}

func TestChangesReachANodeThatWasAway(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		h.Publish("coder", coderFile(t, 1))
		nodes := h.StartCluster(2, household.Spec{})
		hub, laptop := nodes[0], nodes[1]
		pullCoder(t, hub, laptop)

		laptop.CutPower()
		time.Sleep(time.Minute)
		h.Publish("coder", coderFile(t, 2))
		hub.SetClockOffset(-24 * time.Hour)
		if said := pullCoder(t, hub); !strings.Contains(said, "n2 is away, and takes the new file") {
			t.Errorf("the update does not name the laptop: %s", said)
		}
		_, want := hub.Get("/api/tags")
		want = want[strings.Index(want, `"coder`):]
		want = want[strings.Index(want, `"digest"`):][:40]
		laptop.Start()
		time.Sleep(time.Minute)
		hub.CutPower()
		time.Sleep(time.Minute)
		if _, got := laptop.Get("/api/tags"); !strings.Contains(got, want) {
			t.Errorf("the laptop lists %s, want %s", got, want)
		}
		mustPost(t, laptop, "/v1/chat/completions", helloCoder)

		if said := mustPost(t, laptop, "/admin/cluster/withdraw", `{"model":"coder"}`); !strings.Contains(said, "n1 is away, and deletes the model") {
			t.Errorf("the deletion does not name the hub: %s", said)
		}
		hub.Start()
		time.Sleep(time.Minute)
		laptop.CutPower()
		time.Sleep(time.Minute)
		if listsCoder(hub) {
			t.Error("the hub has kept the model")
		}
		pullCoder(t, hub)
		if !listsCoder(hub) {
			t.Error("the model cannot be pulled again")
		}
	})
}

func TestJoiningNodeDoesNotFetchTheDeletedDefaultOfASleeper(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		h.Publish("coder", coderFile(t, 1))
		hub, desk := h.Start(household.Spec{Name: "hub"}), h.Start(household.Spec{Name: "desk", Flags: "--sleep-after 1m"})
		h.Settle()
		pullCoder(t, desk)
		untilAsleep(desk, hub)
		mustPost(t, hub, "/admin/cluster/withdraw", `{"model":"coder"}`)
		late := h.Start(household.Spec{Name: "late"})
		time.Sleep(time.Minute)
		if listsCoder(late) || listsCoder(hub) {
			t.Error("the deleted model is listed again")
		}
	})
}

func TestDeletingAModelWhereItIsStored(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		h.Publish("coder", coderFile(t, 1))
		nodes := h.StartCluster(3, household.Spec{})
		pullCoder(t, nodes[0], nodes[1])
		for i, remains := range []bool{true, false} {
			if status, data := nodes[0].Delete("/api/delete", `{"model":"coder"}`); status != http.StatusOK {
				t.Fatalf("deletion %d: %d %s", i+1, status, data)
			}
			time.Sleep(5 * time.Second)
			if listsCoder(nodes[2]) != remains {
				t.Errorf("after deletion %d the model remains: %v, want %v", i+1, !remains, remains)
			}
		}
	})
}

func TestAModelThatIsAwayCanBeShown(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		h.Publish("coder", coderFile(t, 1))
		nodes := h.StartCluster(2, household.Spec{})
		pullCoder(t, nodes[1])
		nodes[1].Shutdown()
		time.Sleep(5 * time.Second)
		if shown := mustPost(t, nodes[0], "/api/show", `{"model":"coder"}`); !strings.Contains(shown, `"completion"`) {
			t.Errorf("no capabilities: %s", shown)
		}
	})
}

func TestAPinFollowsAReinstalledMachine(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		h.Publish("coder", coderFile(t, 1))
		nodes := h.StartCluster(2, household.Spec{})
		pullCoder(t, nodes[0])
		mustPost(t, nodes[0], "/admin/models/pin", `{"model":"coder","nodes":["n2"]}`)
		nodes[1].CutPower()
		nodes[1].Erase()
		nodes[1].Start()
		nodes[0].Until("the new installation holds the pin", func(s node.Status) bool {
			return len(s.Cluster.Members) == 2 && len(s.Pins) == 1 && slices.Equal(s.Pins[0].Loaded, []string{"n2"})
		})
	})
}

func TestAKeyIsDeletedWithoutQuorum(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		const owner = "the-key-of-the-owner"
		nodes := h.StartCluster(5, household.Spec{Flags: "--api-key owner:infer+admin=" + owner})
		var created struct{ Key string }
		_, data := nodes[0].PostAs(owner, "/admin/keys/create", `{"name":"guest"}`)
		if err := json.Unmarshal([]byte(data), &created); err != nil || created.Key == "" {
			t.Fatal(data)
		}
		time.Sleep(5 * time.Second)
		for _, n := range nodes[:3] {
			n.CutPower()
		}
		time.Sleep(time.Minute)
		nodes[3].Until("quorum is lost", func(s node.Status) bool { return !s.Cluster.Quorum })
		if status, data := nodes[3].PostAs(owner, "/admin/keys/delete", `{"key":"guest"}`); status != http.StatusOK || !strings.Contains(data, `"pending":["n1","n2","n3"]`) {
			t.Fatalf("%d %s", status, data)
		}
		refused := func(n *household.Machine) {
			t.Helper()
			if status, _ := n.PostAs(created.Key, "/tokenize", `{"content":"hi"}`); status != http.StatusUnauthorized {
				t.Errorf("%s answers the deleted key with %d", n.Name, status)
			}
		}
		refused(nodes[3])
		refused(nodes[4])
		nodes[3].CutPower()
		nodes[4].Restart()
		refused(nodes[4])
		for _, n := range nodes[:3] {
			n.Start()
		}
		time.Sleep(time.Minute)
		refused(nodes[0])
		if status, data := nodes[0].PostAs(owner, "/admin/keys/create", `{"name":"guest"}`); status != http.StatusOK {
			t.Errorf("the deletion was not committed: %d %s", status, data)
		}
	})
}

func TestAPullOutlivesItsClientAndAnOutage(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		h.Publish("coder", coderFile(t, 1))
		n := h.Start(household.Spec{Link: memnet.Link{BitsPerSecond: float64(len(coderFile(t, 1))), Latency: time.Millisecond}})
		ctx, leave := context.WithTimeout(t.Context(), 3*time.Second)
		defer leave()
		req, err := http.NewRequestWithContext(ctx, http.MethodPost, n.URL+"/api/pull", strings.NewReader(`{"model":"coder","stream":false}`))
		if err != nil {
			t.Fatal(err)
		}
		if resp, err := n.Client.Do(req); err == nil {
			resp.Body.Close()
			t.Fatalf("the pull has ended with %s before its client left", resp.Status)
		}
		n.SetUnplugged(true)
		time.Sleep(5 * time.Minute)
		n.SetUnplugged(false)
		time.Sleep(2 * time.Minute)
		if !listsCoder(n) {
			t.Error("the model has not arrived")
		}
	})
}

func TestNodesThatStartTogetherDownloadOnce(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		file := coderFile(t, 1)
		h.Publish("coder", file)
		h.SetInternet(memnet.Link{BitsPerSecond: 2 * float64(len(file))}) // a download takes 4 s
		var nodes []*household.Machine
		for range 3 {
			n := h.Add(household.Spec{Flags: "--model coder"})
			n.Start()
			nodes = append(nodes, n)
		}
		for _, n := range nodes {
			n.AwaitReady()
		}
		if downloads := h.Downloads(); downloads != 1 {
			t.Errorf("%d downloads, want 1", downloads)
		}
	})
}

func TestANodeStaysAwakeForItsCommand(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		h.Publish("coder", coderFile(t, 1))
		hub := h.Start(household.Spec{Name: "hub", Flags: noCopies})
		desk, attic := h.Start(household.Spec{Name: "desk", Flags: "--sleep-after 2m " + noCopies}), h.Start(household.Spec{Name: "attic", Flags: "--sleep-after 1m"})
		h.Settle()
		pullCoder(t, attic)
		untilAsleep(attic, hub, desk)
		attic.SetUnplugged(true)
		if status, _, data := desk.Post("/admin/models/pin", `{"model":"coder"}`); status != http.StatusServiceUnavailable || desk.Asleep() {
			t.Errorf("%d %s; asleep: %v", status, data, desk.Asleep())
		}
		time.Sleep(time.Minute) // a blocked attempt is repeated after up to 90 s
		untilAsleep(desk, hub)
	})
}
