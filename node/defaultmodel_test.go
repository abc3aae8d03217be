package node_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/api"
	"tandem/node/models/builtin"
)

// noCopies keeps a node from copying the default model.
const noCopies = "--replica-disk 0"

func startPlain(h *household.House, name, flags string) *household.Machine {
	return h.Start(household.Spec{Name: name, Flags: flags, Configure: withoutModelFlag})
}

func pullNew(t *testing.T, h *household.House, m *household.Machine, name string, version uint64) {
	t.Helper()
	h.Publish(name, coderFile(t, version))
	mustPost(t, m, "/api/pull", `{"model":"`+name+`","stream":false}`)
}

func deleteModel(t *testing.T, m *household.Machine, name string) {
	t.Helper()
	if status, data := m.Delete("/api/delete", `{"model":"`+name+`"}`); status != 200 {
		t.Fatal(data)
	}
}

// wantDefault lets a minute pass first.
func wantDefault(t *testing.T, want string, machines ...*household.Machine) {
	t.Helper()
	time.Sleep(time.Minute)
	for _, m := range machines {
		if got := strings.TrimSuffix(defaultOf(t, m), ":latest"); got != want {
			t.Fatalf("%s answers with %s, want %s", m.Spec.Name, got, want)
		}
	}
}

func wantStored(t *testing.T, m *household.Machine, name string, want bool) {
	t.Helper()
	store, err := node.OpenLibrary(node.Config{DataDir: m.DataDir()})
	if err != nil {
		t.Fatal(err)
	}
	list, err := store.List(t.Context())
	if got := slices.ContainsFunc(list, func(c api.Model) bool { return strings.TrimSuffix(c.Name, ":latest") == name }); err != nil || got != want {
		t.Fatalf("%s stores %s: %v, want %v (%v)", m.Spec.Name, name, got, want, err)
	}
}

func TestFirstModelReachesAllMachinesAndOutlastsRestarts(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		desk, attic, laptop := startPlain(h, "desk", ""), startPlain(h, "attic", ""), startPlain(h, "laptop", "")
		frugal := startPlain(h, "frugal", noCopies)
		h.Settle()
		laptop.Shutdown()
		pullNew(t, h, desk, "real", 1)
		wantDefault(t, "real", desk, attic, frugal)
		laptop.Start()
		wantDefault(t, "real", laptop)
		wantStored(t, laptop, "real", true)
		wantStored(t, frugal, "real", false)
		if ready := frugal.ReadyLine(); !strings.Contains(ready, " real") {
			t.Errorf("a node without a copy says %q", ready)
		}

		pullNew(t, h, attic, "later", 2)
		for _, name := range []string{builtin.Name, "later"} {
			time.Sleep(2 * time.Minute)
			mustComplete(t, attic, promptOf(name, 0, 8, 1))
		}
		wantDefault(t, "real", h.Machines()...)
		for _, m := range h.Machines() {
			m.CutPower()
		}
		attic.Start()
		wantDefault(t, "real", attic)
		desk.Start()
		wantDefault(t, "real", desk, attic)
	})
}

func TestFirstModelGivesWayToTheOwner(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		desk, attic := startPlain(h, "desk", ""), startPlain(h, "attic", "")
		pullNew(t, h, desk, "real", 1)
		pullNew(t, h, desk, "daily", 2)
		wantDefault(t, "real", desk, attic)
		for _, name := range []string{builtin.Name, "daily"} {
			mustPost(t, desk, "/admin/cluster/settings", `{"name":"default_model","value":"`+name+`"}`)
			desk.Restart()
			wantDefault(t, name, desk, attic)
		}
		wantStored(t, attic, "daily", true)
		mustPost(t, desk, "/admin/cluster/settings", `{"name":"default_model","value":"auto"}`)
		wantDefault(t, "real", desk, attic)
		wantDefault(t, "tiny", h.Start(household.Spec{Name: "flagged", Flags: "--model " + h.Tiny}))
	})
}

func TestFirstModelStaysDeleted(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		desk, attic, den := startPlain(h, "desk", ""), startPlain(h, "attic", ""), startPlain(h, "den", "")
		pullNew(t, h, desk, "real", 1)
		wantDefault(t, "real", desk, attic, den)
		deleteModel(t, attic, "real")
		wantDefault(t, "real", attic)
		attic.Restart()
		wantDefault(t, "real", attic)
		wantStored(t, attic, "real", false)

		pullNew(t, h, desk, "next", 2)
		deleteModel(t, desk, "real")
		wantDefault(t, "next", desk, attic, den)
		wantStored(t, den, "real", false)
		deleteModel(t, desk, "next")
		wantDefault(t, builtin.Name, desk, attic, den)
		pullNew(t, h, den, "third", 3)
		wantDefault(t, "third", desk, attic, den)
	})
}

func TestFirstModelReturnsFromTheTrashOfItsCopy(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		desk, attic := startPlain(h, "desk", ""), startPlain(h, "attic", "")
		importAs(t, desk, "real", 1)
		wantStored(t, attic, "real", true)
		mustPost(t, attic, "/admin/cluster/withdraw", `{"model":"real"}`)
		wantDefault(t, builtin.Name, desk, attic)
		mustPost(t, attic, "/admin/models/restore", `{"model":"real"}`)
		wantDefault(t, "real", desk, attic)
	})
}

func TestFirstModelPulledWithoutQuorum(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		desk, attic := startPlain(h, "desk", ""), startPlain(h, "attic", "")
		h.Settle()
		desk.CutPower()
		pullNew(t, h, attic, "real", 1)
		attic.Restart()
		wantDefault(t, "real", attic)
		desk.Start()
		wantDefault(t, "real", desk, attic)
	})
}

func TestFirstModelsOfTwoMachinesAtOnce(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		desk, attic := startPlain(h, "desk", ""), startPlain(h, "attic", "")
		h.Settle()
		pullNew(t, h, desk, "real1", 1)
		pullNew(t, h, attic, "real2", 2)
		time.Sleep(time.Minute)
		if a, b := defaultOf(t, desk), defaultOf(t, attic); a != b || !strings.HasPrefix(a, "real") {
			t.Errorf("desk answers with %s, and attic with %s", a, b)
		}
	})
}

func TestFirstModelOfAJoinerDoesNotReplaceTheClusters(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		desk := startPlain(h, "desk", "")
		laptop := h.Start(household.Spec{Name: "laptop", Alone: true, NoSecret: true, Configure: withoutModelFlag})
		pullNew(t, h, laptop, "own", 2)
		pullNew(t, h, desk, "real", 1)
		wantDefault(t, "own", laptop)
		laptop.Shutdown()
		laptop.Spec.Alone = false
		laptop.Start()
		nextCode(laptop, "")
		admitByCode(t, desk, laptop)
		wantDefault(t, "real", desk, laptop)
		if _, status := laptop.Get("/admin/status"); strings.Contains(status, "merge dropped") {
			t.Error(status)
		}
	})
}

// Releases up to 0.6.0 stored the model used last, which is the last one of each list here.
func TestFirstModelOfAnExistingCluster(t *testing.T) {
	for _, tt := range []struct {
		pulled [2][]string
		want   [2]string
	}{
		{[2][]string{{"b", "a"}, {"b", "c"}}, [2]string{"b", "b"}},
		{[2][]string{{"b", "a"}, {"c", "a"}}, [2]string{"b", "c"}},
		{[2][]string{{"b", "a"}, nil}, [2]string{"b", "b"}},
	} {
		household.Run(t, func(t *testing.T, h *household.House) {
			machines := []*household.Machine{startPlain(h, "desk", ""), startPlain(h, "attic", "")}
			h.Settle()
			for i, m := range slices.Backward(machines) {
				m.Shutdown()
				for _, name := range tt.pulled[i] {
					importAs(t, m, name, uint64(name[0]))
					m.StoreAsRelease6(name)
				}
			}
			for i, m := range machines {
				m.Start()
				wantDefault(t, tt.want[i], m)
			}
			wantDefault(t, tt.want[0], machines[0])
			wantStored(t, machines[1], "a", slices.Contains(tt.pulled[1], "a"))
		})
	}
}

func TestADerivedDefaultReachesTheNodesThatHaveItsWeights(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		desk, attic := startPlain(h, "desk", ""), startPlain(h, "attic", "")
		pullNew(t, h, desk, "real", 1)
		wantDefault(t, "real", desk, attic)
		mustPost(t, desk, "/api/create", `{"model":"polite","from":"real","system":"Be polite.","stream":false}`)
		mustPost(t, desk, "/admin/cluster/settings", `{"name":"default_model","value":"polite"}`)
		time.Sleep(time.Minute)
		desk.CutPower()
		wantDefault(t, "polite", attic)
		if shown := kvPost[struct{ System string }](t, attic, "/api/show", `{"model":"polite"}`, 200); shown.System != "Be polite." {
			t.Errorf("attic has the system prompt %q", shown.System)
		}

		desk.Start()
		deleteModel(t, attic, "polite")
		time.Sleep(time.Minute)
		wantStored(t, attic, "polite", false)
	})
}

func TestARemovedDefaultStaysAwayAfterAnUpdate(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		desk, laptop := startPlain(h, "desk", ""), startPlain(h, "laptop", "")
		pullNew(t, h, desk, "real", 1)
		wantDefault(t, "real", desk, laptop)
		deleteModel(t, laptop, "real")
		pullNew(t, h, desk, "real", 2)
		wantDefault(t, "real", laptop)
		laptop.Restart()
		wantDefault(t, "real", laptop)
		wantStored(t, laptop, "real", false)
	})
}

func TestCommandsNameTheNodesThatCopyOrLoseTheDefault(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		desk := startPlain(h, "desk", "")
		attic, den := startPlain(h, "attic", ""), startPlain(h, "den", "")
		startPlain(h, "frugal", noCopies)
		h.Settle()
		wantIn := func(text, want string) {
			t.Helper()
			if !strings.Contains(text, want) {
				t.Errorf("%s lacks %q", text, want)
			}
		}
		post := func(path, body string) string {
			_, text := desk.PostAs("", path, body)
			return text
		}
		h.Publish("real", coderFile(t, 1))
		wantIn(post("/admin/models/fit", `{"model":"real"}`), "copied to attic, den,")
		pullNew(t, h, desk, "real", 1)
		wantDefault(t, "real", attic, den)

		pullNew(t, h, desk, "daily", 2)
		if fit := post("/admin/models/fit", `{"model":"daily"}`); strings.Contains(fit, "copied") {
			t.Error(fit)
		}
		wantIn(post("/admin/cluster/settings", `{"name":"default_model","value":"daily"}`), "copied to attic, den,")
		wantDefault(t, "daily", attic, den)
		h.Publish("daily", coderFile(t, 3))
		wantIn(post("/api/pull", `{"model":"daily"}`), "replaces the copies on attic, den")
		time.Sleep(2 * time.Minute)

		// While den has an original, attic keeps its replica.
		mustPost(t, den, "/api/pull", `{"model":"daily","stream":false}`)
		time.Sleep(time.Minute)
		_, removal := desk.Delete("/api/delete?local", `{"model":"daily"}`)
		wantIn(removal, `"remains_on":["attic","den"]`)
		time.Sleep(time.Minute)
		_, removal = den.Delete("/api/delete?local", `{"model":"daily"}`)
		wantIn(removal, `"deleted_on":["attic"]`)
	})
}

func TestRemovingWeightsThatAnotherNameSharesSaysSo(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		desk := startPlain(h, "desk", "")
		pullNew(t, h, desk, "real", 1)
		mustPost(t, desk, "/api/copy", `{"source":"real","destination":"twin"}`)
		if _, removal := desk.Delete("/api/delete?local", `{"model":"real"}`); !strings.Contains(removal, `"weights_used_by":["twin`) {
			t.Errorf("the response is %q", removal)
		}
	})
}
