package node_test

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/engine/enginetest"
	"tandem/node/models/gguf/gguftest"
	"tandem/node/nodetest"
)

const hubModel = "hf.co/org/repo:Q8_0"

// hub stands for Hugging Face: it has one file, hubModel.
type hub struct {
	file      atomic.Pointer[[]byte]
	downloads atomic.Int32
}

func newHub(file []byte) *hub {
	h := &hub{}
	h.file.Store(&file)
	return h
}

func (h *hub) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	file := *h.file.Load()
	if strings.HasPrefix(r.URL.Path, "/api/") {
		fmt.Fprintf(w, `{"sha":"0123456789abcdef0123456789abcdef01234567","siblings":[{"rfilename":"m-Q8_0.gguf","size":%d,"lfs":{"sha256":%q,"size":%[1]d}}]}`, len(file), digestOf(file))
		return
	}
	h.downloads.Add(1)
	http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(file))
}

// RoundTrip serves a download without a network.
func (h *hub) RoundTrip(r *http.Request) (*http.Response, error) {
	recorder := httptest.NewRecorder()
	h.ServeHTTP(recorder, r)
	resp := recorder.Result()
	resp.Request = r
	return resp, nil
}

// attach leads all downloads of a node to the hub.
func (h *hub) attach(c *node.Config) { c.Downloads = h }

// spec is a machine that downloads from the hub.
func (h *hub) spec(house *household.House) household.Spec {
	spec := tinySpec(house, says("x"), "")
	spec.Configure = h.attach
	return spec
}

func digestOf(file []byte) string { return fmt.Sprintf("%x", sha256.Sum256(file)) }

func pull(n testNode) (status int, data string) {
	status, _, data = n.Post("/api/pull", fmt.Sprintf(`{"model":%q,"stream":false}`, hubModel))
	return status, data
}

// hasVersion checks which file a node has under the name.
func hasVersion(t *testing.T, n testNode, file []byte) {
	t.Helper()
	if _, list := n.Get("/api/tags"); !strings.Contains(list, digestOf(file)) {
		t.Errorf("%s has another version: %s", n.ID(), list)
	}
}

// has tells whether a node has hubModel itself; it lists those of other nodes, too.
func has(n testNode) bool {
	_, list := n.Get("/v1/models")
	var known struct {
		Data []struct{ ID, Source string }
	}
	if err := json.Unmarshal([]byte(list), &known); err != nil {
		return false
	}
	for _, m := range known.Data {
		if m.ID == hubModel {
			return !strings.HasPrefix(m.Source, "node ")
		}
	}
	return false
}

// TestPullUpdates: a pull copies what another node has, and gets the new version of what
// is here.
func TestPullUpdates(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		old, updated := gguftest.Gemma3().Bytes(), gguftest.Qwen3().Bytes() // the nodes serve a Llama: that is here already
		hub := newHub(old)
		nodes := h.StartCluster(2, hub.spec(h))
		if status, data := pull(nodes[0]); status != 200 {
			t.Fatalf("%d %s", status, data)
		}
		if status, _, data := nodes[0].Post("/api/pull", `{"model":"hf.co/org/repo:Q2_K","stream":false}`); status != 404 || !strings.Contains(data, "but Q8_0") {
			t.Errorf("a quantisation that is not there: %d %s", status, data)
		}
		nodes[1].Until("it knows what the other one has", func(s node.Status) bool {
			return slices.ContainsFunc(s.Cluster.Members, func(m node.Member) bool { return m.ID == nodes[0].ID() && slices.Contains(m.Models, hubModel) })
		})
		if status, data := pull(nodes[1]); status != 200 || hub.downloads.Load() != 1 {
			t.Errorf("%d %s, after %d downloads", status, data, hub.downloads.Load())
		}
		hasVersion(t, nodes[1], old)
		hub.file.Store(&updated)
		for _, n := range nodes {
			if status, data := pull(n); status != 200 {
				t.Errorf("%s: %d %s", n.Name, status, data)
			}
			hasVersion(t, n, updated)
		}
	})
}

// TestJoiningNodeServesWhatOthersServe: a node without a model copies the others' instead of
// getting one from the internet.
func TestJoiningNodeServesWhatOthersServe(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		hub := newHub(gguftest.Qwen3().Bytes())
		for _, name := range []string{"HF_HOME", "OLLAMA_MODELS"} { // models of this machine
			t.Setenv(name, t.TempDir())
		}
		nodes := startMachines(h, hub.spec(h), household.Spec{Configure: hub.attach})
		if _, list := nodes[1].Get("/v1/models/" + nodetest.Model); !strings.Contains(list, `"default":true`) || !strings.Contains(list, `"source":"tandem"`) || hub.downloads.Load() != 0 {
			t.Errorf("%s, after %d downloads", list, hub.downloads.Load())
		}
	})
}

// TestModelsOfOthersAreShown: a model that only another node has is described here, too.
func TestModelsOfOthersAreShown(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		hub := newHub(gguftest.Qwen3().Bytes())
		nodes := h.StartCluster(2, hub.spec(h))
		if status, data := pull(nodes[0]); status != 200 {
			t.Fatalf("%d %s", status, data)
		}
		nodes[1].Until("it knows what the other one has", func(s node.Status) bool {
			return slices.ContainsFunc(s.Cluster.Members, func(m node.Member) bool { return m.ID == nodes[0].ID() && slices.Contains(m.Models, hubModel) })
		})
		for i, n := range nodes {
			if status, data := n.Get("/v1/models/" + hubModel); status != 200 || !strings.Contains(data, digestOf(gguftest.Qwen3().Bytes())) {
				t.Errorf("node %d: %d %s", i, status, data)
			}
			if status, _, data := n.Post("/api/show", fmt.Sprintf(`{"model":%q}`, hubModel)); status != 200 || !strings.Contains(data, `"general.architecture":"qwen3"`) {
				t.Errorf("node %d: %d %s", i, status, data)
			}
		}
	})
}

// TestPullGetsNoOtherFile: as long as another node has a model, its name means that file.
func TestPullGetsNoOtherFile(t *testing.T) {
	t.Parallel()
	file := gguftest.Qwen3().Bytes()
	h := newHub(file)
	n := nodetest.Start(t, enginetest.Options{}, h.attach)
	n.HearOf(hubModel, "")
	if status, data := pull(n); status != 503 || !strings.Contains(data, "try again") {
		t.Errorf("its digest is not known: %d %s", status, data)
	}
	n.HearOf(hubModel, digestOf([]byte("another")))
	if status, data := pull(n); status == 200 || h.downloads.Load() != 0 {
		t.Errorf("the hub has another file: %d %s", status, data)
	}
	n.HearOf(hubModel, digestOf(file))
	if status, data := pull(n); status != 200 {
		t.Errorf("the hub has the same file: %d %s", status, data)
	}
	hasVersion(t, n, file)
}

// TestBrokenModelIsDeleted: what cannot be used can still be removed.
func TestBrokenModelIsDeleted(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t, enginetest.Options{}, nil)
	if status, data := pull(n); status != 200 {
		t.Fatalf("%d %s", status, data)
	}
	blob := filepath.Join(n.Dir, "data", "models", "blobs", "sha256-"+digestOf(gguftest.Qwen3().Bytes()))
	if err := os.Truncate(blob, 100); err != nil {
		t.Fatal(err)
	}
	if status, data := n.Delete("/api/delete", fmt.Sprintf(`{"model":%q}`, hubModel)); status != 200 {
		t.Errorf("%d %s", status, data)
	}
	if _, err := os.Stat(blob); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("its file is still there: %v", err)
	}
}

// TestWhatStaysIsNotUnloaded: a model that is not deleted goes on as it was.
func TestWhatStaysIsNotUnloaded(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t, says("x"), nil)
	if status, data := pull(n); status != 200 {
		t.Fatalf("%d %s", status, data)
	}
	if status, _, data := n.Post("/v1/completions", fmt.Sprintf(`{"model":%q,"prompt":"a"}`, hubModel)); status != 200 {
		t.Fatalf("%d %s", status, data)
	}
	if status, data := n.Delete("/api/delete", `{"model":"repo"}`); status != 404 || !strings.Contains(data, hubModel) {
		t.Errorf("by its short name: %d %s", status, data)
	}
	if _, data := n.Get("/api/ps"); !strings.Contains(data, hubModel) {
		t.Errorf("it is not loaded any more: %s", data)
	}
}

// TestSpreadToSome: of a page that wants a model on some nodes, each hears when it has it.
func TestSpreadToSome(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		hub := newHub(gguftest.Qwen3().Bytes())
		nodes := h.StartCluster(3, hub.spec(h))
		if status, data := pull(nodes[0]); status != 200 {
			t.Fatalf("%d %s", status, data)
		}
		status, head, data := nodes[0].Post("/admin/cluster/spread", fmt.Sprintf(`{"model":"https://huggingface.co/org/repo","nodes":[%q,"nobody"],"stream":true}`, nodes[2].ID()))
		lines := strings.Split(strings.TrimSpace(data), "\n")
		if status != 200 || head.Get("Content-Type") != "application/x-ndjson" || len(lines) != 4 || lines[0] != `{"status":"copying"}` || lines[3] != `{"status":"success"}` {
			t.Fatalf("%d %s", status, data)
		}
		if !strings.Contains(data, `{"id":"nobody"`) || strings.Count(data, `"error"`) != 1 {
			t.Errorf("lines %q", lines)
		}
		hasVersion(t, nodes[2], gguftest.Qwen3().Bytes())
		if has(nodes[1]) {
			t.Error("a node that was not named has it, too")
		}
		if status, _, data := nodes[0].Post("/admin/cluster/spread", `{"model":"tiny","nodes":[7]}`); status != 400 || !strings.Contains(data, "nodes[0]") {
			t.Errorf("a number is no id: %d %s", status, data)
		}
	})
}

// TestStartWaitsForDigest: a node that is started while another one still reads the file
// of its model gets it all the same.
func TestStartWaitsForDigest(t *testing.T) {
	t.Parallel()
	file := gguftest.Qwen3().Bytes()
	n := nodetest.Start(t, enginetest.Options{}, nil)
	n.HearOf(hubModel, "")
	provided := make(chan error, 1)
	go func() { provided <- n.Provide(t.Context(), hubModel) }()
	n.Until("it waits for the model", func(node.Status) bool {
		_, why := n.Get("/readyz")
		return strings.Contains(why, hubModel)
	})
	n.HearOf(hubModel, digestOf(file))
	if err := <-provided; err != nil {
		t.Fatal(err)
	}
	hasVersion(t, n, file)
}

// TestModelOfAnAddress: --model takes what tandem pull takes.
func TestModelOfAnAddress(t *testing.T) {
	t.Parallel()
	file := gguftest.Qwen3().Bytes()
	n := nodetest.Start(t, enginetest.Options{}, func(c *node.Config) { c.Models = []string{os.Getenv("HF_ENDPOINT") + "/own.gguf"} })
	hasVersion(t, n, file)
}
