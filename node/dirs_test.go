package node_test

import (
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/node"
)

func mustRename(t *testing.T, from, to string) {
	t.Helper()
	if err := os.Rename(from, to); err != nil {
		t.Fatal(err)
	}
}

func waitsForDisk(t *testing.T, m *household.Machine) bool {
	problems := m.Status(t.Context()).(node.Status).Cluster.Problems
	return slices.ContainsFunc(problems, func(p string) bool { return strings.Contains(p, "waits for its disk") })
}

func TestNodeWaitsForItsModelDisk(t *testing.T) {
	for _, flags := range []string{"", " --model coder"} {
		household.Run(t, func(t *testing.T, h *household.House) {
			mount := t.TempDir()
			disk := filepath.Join(t.TempDir(), "disk")
			h.Publish("coder", coderFile(t, 1))
			hub := h.Start(household.Spec{Name: "hub", Flags: "--planner off --model " + h.Tiny})
			nas := h.Start(household.Spec{Name: "nas", Flags: "--planner off --models-dir " + mount + flags})
			h.Settle()
			pullCoder(t, nas)
			mustPost(t, nas, "/admin/cluster/settings", `{"name":"default_model","value":"coder"}`)
			mustPost(t, nas, "/v1/chat/completions", helloCoder)
			downloads := h.Downloads()

			nas.Shutdown()
			mustRename(t, mount, disk)
			if err := os.Mkdir(mount, 0o755); err != nil {
				t.Fatal(err)
			}
			nas.Start()
			time.Sleep(20 * time.Minute)
			if !waitsForDisk(t, nas) || !listsCoder(hub) {
				t.Errorf("its status names the disk: %v; the peer still lists the model: %v", waitsForDisk(t, nas), listsCoder(hub))
			}
			for _, m := range []*household.Machine{hub, nas} {
				if status, _, text := m.Post("/v1/chat/completions", helloCoder); status != http.StatusServiceUnavailable {
					t.Errorf("the model on the missing disk, through %s: %d %s", m.Name, status, text)
				}
			}
			for _, model := range []string{"tiny", "tandem-tiny"} {
				mustPost(t, nas, "/v1/chat/completions", strings.Replace(helloCoder, "coder", model, 1))
			}
			if _, _, text := nas.Post("/api/pull", `{"model":"coder"}`); !strings.Contains(text, "waits for its disk") {
				t.Errorf("a pull: %s", text)
			}

			if err := os.Remove(mount); err != nil {
				t.Fatalf("the bare mount point was written to: %v", err)
			}
			mustRename(t, disk, mount)
			time.Sleep(time.Minute)
			mustPost(t, hub, "/v1/chat/completions", helloCoder)
			if ready := nas.ReadyLine(); nas.Ready() != nil || !strings.Contains(ready, "coder") || waitsForDisk(t, nas) {
				t.Errorf("with the disk: %v, %q; still waits: %v", nas.Ready(), ready, waitsForDisk(t, nas))
			}
			if got := h.Downloads(); got != downloads {
				t.Errorf("%d more downloads", got-downloads)
			}
		})
	}
}

func TestCloneDoesNotCountItsOriginalsRequests(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		h.Publish("coder", coderFile(t, 1))
		original := h.Start(household.Spec{Name: "original", Flags: "--model coder"})
		for range 5 {
			mustPost(t, original, "/v1/chat/completions", helloCoder)
		}
		original.Shutdown()
		clone := h.Add(household.Spec{Name: "clone", Flags: "--model coder"})
		if err := os.CopyFS(clone.DataDir(), os.DirFS(original.DataDir())); err != nil {
			t.Fatal(err)
		}
		if err := os.Remove(filepath.Join(clone.DataDir(), "node-id")); err != nil {
			t.Fatal(err)
		}
		original.Start()
		clone.Start()
		h.Settle()
		mustPost(t, clone, "/v1/chat/completions", helloCoder)
		clone.Restart()
		h.Settle()
		var usage struct{ Total struct{ Requests int } }
		_, text := original.Get("/admin/usage")
		if err := json.Unmarshal([]byte(text), &usage); err != nil || usage.Total.Requests != 6 {
			t.Errorf("6 requests are counted as %d (%v)", usage.Total.Requests, err)
		}
	})
}
