package cli

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tandem/node"
	"tandem/node/api"
	"tandem/node/models"
	"tandem/node/models/gguf"
	"tandem/node/models/gguf/gguftest"
)

const safetensorsFixtures = "../node/models/safetensors/testdata"

// writeModel writes files into a new directory, and returns the path of one of them.
func writeModel(t *testing.T, name string, files map[string][]byte) string {
	t.Helper()
	dir := t.TempDir()
	for file, data := range files {
		if err := os.WriteFile(filepath.Join(dir, file), data, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return filepath.Join(dir, name)
}

func upload(t *testing.T, address, path string) (steps []string, err error) {
	err = uploadModel(t.Context(), newClient(node.Config{Listen: address}), path, func(p api.PullProgress) { steps = append(steps, p.Status) })
	return steps, err
}

// storedModel describes a model of a data directory by its name and files.
func storedModel(t *testing.T, dataDir, name string) string {
	t.Helper()
	store, err := models.Open(models.Config{Dir: filepath.Join(dataDir, "models")})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	m, err := store.Resolve(name)
	if err != nil {
		t.Fatal(err)
	}
	return fmt.Sprint(m.Name, " ", m.Digest, " ", filepath.Base(m.Projector), " ", filepath.Base(m.MTP))
}

func TestAnUploadGivesTheSameModelAsAnImport(t *testing.T) {
	var serviceDir string
	n, _ := startNode(t, func(c *node.Config) { serviceDir = c.DataDir })
	gemma, head := gguftest.Assisted(1)
	assisted := gguftest.Files(gemma, head, gguftest.Projector("gemma3", 64))
	shards := map[string][]byte{}
	for i, data := range gguftest.Files(gguftest.Llama().Writer().Shards(3)...) {
		shards[gguf.ShardName("split", i, 3)] = data
	}
	for path, companions := range map[string]int{
		writeModel(t, "my model (1).GGUF", map[string][]byte{"my model (1).GGUF": gguftest.Llama().Bytes()}):                                 0,
		writeModel(t, "m-F32.gguf", map[string][]byte{"m-F32.gguf": assisted[0], "mtp-m.gguf": assisted[1], "mmproj-F16.gguf": assisted[2]}): 2,
		writeModel(t, gguf.ShardName("split", 1, 3), shards):                                                                                 0,
		filepath.Join(safetensorsFixtures, "bert"):                                                                                           0,
		filepath.Join(safetensorsFixtures, "llama"):                                                                                          0,
	} {
		ownDir := t.TempDir()
		if code, _, message := run(t, []string{"NODE_DATA_DIR=" + ownDir}, "pull", path); code != 0 {
			t.Fatal(message)
		}
		if _, err := upload(t, n.Addr(), path); err != nil {
			t.Fatal(err)
		}
		want := storedModel(t, ownDir, models.FileName(path))
		if got := storedModel(t, serviceDir, models.FileName(path)); got != want || strings.Count(got, "sha256-") != companions {
			t.Errorf("uploaded: %s\nimported: %s\nwant %d companions", got, want, companions)
		}
	}
}

func TestAnUploadOfAnotherFileOfTheSameNameIsRefusedFirst(t *testing.T) {
	n, _ := startNode(t, nil)
	files := map[string][]byte{"model.gguf": gguftest.Llama().Bytes()}
	first := writeModel(t, "model.gguf", files)
	for range 2 {
		if _, err := upload(t, n.Addr(), first); err != nil {
			t.Fatal(err)
		}
	}
	steps, err := upload(t, n.Addr(), writeModel(t, "model.gguf", files))
	if refusal, _ := errors.AsType[statusError](err); refusal.status != http.StatusConflict || !strings.Contains(err.Error(), "delete it first") || len(steps) > 0 {
		t.Errorf("got %v after %q", err, steps)
	}
}

func TestUploadToAServiceWithoutDryRuns(t *testing.T) {
	created := make(chan string, 3)
	mux := http.NewServeMux()
	mux.HandleFunc("HEAD /api/blobs/", func(http.ResponseWriter, *http.Request) {})
	mux.HandleFunc("GET /v1/models", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{"data":[{"id":"Taken:latest"}]}`) })
	mux.HandleFunc("POST /api/create", func(w http.ResponseWriter, r *http.Request) {
		var body struct {
			Model string
			Files map[string]string
		}
		if json.NewDecoder(r.Body).Decode(&body) != nil || len(body.Files) == 0 {
			http.Error(w, `{"error":"from: one of from and files is required"}`, http.StatusBadRequest)
			return
		}
		created <- body.Model
		fmt.Fprint(w, `{"status":"success"}`)
	})
	older := httptest.NewServer(mux)
	defer older.Close()
	address := older.Listener.Addr().String()
	files := map[string][]byte{"free.gguf": gguftest.Llama().Bytes(), "taken.gguf": gguftest.Llama().Bytes()}
	for _, path := range []string{writeModel(t, "taken.gguf", files), filepath.Join(safetensorsFixtures, "bert")} {
		if _, err := upload(t, address, path); err == nil || !strings.Contains(err.Error(), "sudo tandem service install") || len(created) > 0 {
			t.Fatalf("%s: %v; %d models were created", path, err, len(created))
		}
	}
	if _, err := upload(t, address, writeModel(t, "free.gguf", files)); err != nil || len(created) != 1 {
		t.Errorf("a free name: %v; %d models were created", err, len(created))
	}
}
