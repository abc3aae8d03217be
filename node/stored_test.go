package node_test

import (
	"encoding/json"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/api"
	"tandem/node/nodetest"
)

// asRoot sends a request with rootKey.
func asRoot(t *testing.T, m *household.Machine, method, path, body string) (status int, response string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), method, m.URL+path, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("Authorization", "Bearer "+rootKey)
	resp, err := m.Client.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	data, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return resp.StatusCode, string(data)
}

func TestARevocationNamesTheNodeThatCannotSaveIt(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		nodes := h.StartCluster(2, tinySpec(h, says("x"), appAndRootKeys))
		for i, action := range []string{"revoke", "delete"} {
			full := nodes[i]
			key := createKey(t, nodes[0], rootKey, action, "")
			full.SetDiskExhausted(true)
			status, said := asRoot(t, nodes[0], http.MethodPost, "/admin/keys/"+action, `{"key":"`+action+`"}`)
			if status != http.StatusInsufficientStorage || !strings.Contains(said, "but "+full.Name+" (the disk is full) could") || accepts(t, full, key) {
				t.Fatalf("%s: %d %s", action, status, said)
			}
			saysProblem(full, "could not save")
			full.SetDiskExhausted(false)
			untilWithin(full, time.Minute, "it no longer warns", func(s node.Status) bool { return len(s.Cluster.Problems) == 0 })
			full.SetUnplugged(true)
			full.CutPower()
			startAgain(full)
			if accepts(t, full, key) {
				t.Errorf("%s has forgotten the %s", full.Name, action)
			}
			full.SetUnplugged(false)
			seesAll(full, 2)
			seesAll(nodes[0], 2)
		}
	})
}

func TestADeletionNamesTheNodesThatShareTheStore(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		share := t.TempDir()
		spec := tinySpec(h, says("x"), appAndRootKeys)
		apart := startNamed(h, "apart", spec)
		spec.Configure = func(c *node.Config) { c.ModelsDir = share }
		desk := startNamed(h, "desk", spec)
		startNamed(h, "attic", spec)
		for _, m := range []*household.Machine{desk, apart} {
			if err := m.Import("coder", coderFile(t, 1)); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(time.Minute)
		_, said := asRoot(t, desk, http.MethodDelete, "/api/delete?local", `{"model":"coder"}`)
		var done api.Removal
		if err := json.Unmarshal([]byte(said), &done); err != nil || !slices.Equal(done.RemainsOn, []string{"apart"}) || len(done.Warnings) != 1 || !strings.HasPrefix(done.Warnings[0], "attic ") {
			t.Errorf("rm: %s", said)
		}
		if _, said = asRoot(t, desk, http.MethodPost, "/admin/models/purge", `{"model":""}`); !strings.Contains(said, "attic ") || strings.Contains(said, "apart") {
			t.Errorf("emptying the trash: %s", said)
		}
	})
}

func TestAReplacedAliasNamesItsLosses(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		m := h.Start(tinySpec(h, says("x"), appAndRootKeys))
		importCoder(t, m, 1)
		first := adminJSON[node.AliasStatus](t, m, rootKey, "/admin/models/alias", `{"name":"home","models":["`+nodetest.Model+`","coder"]}`)
		second := adminJSON[node.AliasStatus](t, m, rootKey, "/admin/models/alias", `{"name":"home","models":["coder"]}`)
		if len(first.Dropped) > 0 || !slices.Equal(second.Dropped, first.Models[:1]) {
			t.Errorf("%+v, then %+v", first, second)
		}
	})
}

func TestRecordsHoldNoTextOfASchema(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		m := h.Start(tinySpec(h, says("x"), appAndRootKeys))
		status, said := asRoot(t, m, http.MethodPost, "/v1/chat/completions", `{"max_tokens":1,"messages":[{"role":"user","content":"hi"}],"response_format":{"type":"json_schema",
			"json_schema":{"name":"s","schema":{"type":"object","properties":{"flowerpot":{"type":"string","pattern":"(flowerpot)\\1"}}}}}}`)
		if status != http.StatusOK {
			t.Fatal(said)
		}
		time.Sleep(time.Second)
		_, requests := asRoot(t, m, http.MethodGet, "/admin/requests", "")
		log, err := os.ReadFile(node.LogPath(m.DataDir()))
		for _, record := range []string{requests, string(log)} {
			if err != nil || strings.Contains(record, "flowerpot") || !strings.Contains(record, "pattern") {
				t.Errorf("%v: %s", err, record)
			}
		}
	})
}
