package node_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"tandem/internal/need"
	"tandem/node"
	"tandem/node/api"
	"tandem/node/engine/enginetest"
	"tandem/node/engine/install"
	"tandem/node/models/gguf/gguftest"
	"tandem/node/nodetest"
)

func TestMachinesInstallTheEngineThatTheDefaultModelNeeds(t *testing.T) {
	skipShort(t, "starts the stock engine")
	engine := need.Engine(t)
	hub := httptest.NewServer(http.NotFoundHandler()) // so the nodes start with the built-in model
	defer hub.Close()
	t.Setenv("HF_ENDPOINT", hub.URL)
	var desk *nodetest.Node
	start := func(name string, failure error) (*nodetest.Node, *atomic.Int32) {
		installs := new(atomic.Int32)
		return nodetest.Start(t, enginetest.Options{}, func(c *node.Config) {
			c.Name, c.Secret, c.Engine, c.Models = name, "the secret of the tests", "auto", nil
			c.LoadBackend, c.OpenReader, c.Parallel, c.Threads = nil, nil, 1, 1
			withoutSelfBench(c)
			if desk == nil {
				c.Engine = engine
				return
			}
			c.Join = []string{desk.GossipAddr()}
			if name == "frugal" {
				c.ReplicaDisk = 0
			}
			link := filepath.Join(c.DataDir, "engines", "current-"+install.Version)
			c.InstallEngine = func(context.Context, func(string, int64, int64)) error {
				installs.Add(1)
				if failure != nil {
					return failure
				}
				return errors.Join(os.MkdirAll(filepath.Dir(link), 0o755), os.Symlink(engine, link))
			}
		}), installs
	}
	hasLoadedIt := func(s node.Status) bool { return strings.Contains(fmt.Sprint(s.Models), "recent") }

	desk, _ = start("desk", nil)
	attic, onAttic := start("attic", nil)
	offline, onOffline := start("offline", errors.New("no route to host"))
	file := filepath.Join(t.TempDir(), "recent.gguf")
	if err := os.WriteFile(file, gguftest.Files(gguftest.Named("qwen35", 0))[0], 0o600); err != nil {
		t.Fatal(err)
	}
	library, err := node.OpenLibrary(node.Config{DataDir: filepath.Join(desk.Dir, "data"), Engine: engine})
	if err != nil {
		t.Fatal(err)
	}
	if err := library.Pull(t.Context(), file, func(api.PullProgress) {}); err != nil {
		t.Fatal(err)
	}
	attic.Until("it runs the default model", hasLoadedIt)
	late, onLate := start("late", nil)
	late.Until("it runs the default model", hasLoadedIt)
	frugal, onFrugal := start("frugal", nil)
	frugal.Until("it is ready", func(s node.Status) bool { return s.Node.Ready })
	if onFrugal.Load() > 0 {
		t.Error("a machine with --replica-disk 0 has installed the engine")
	}
	offline.Until("it has tried", func(node.Status) bool { return onOffline.Load() > 0 })

	status, _, body := offline.Post("/v1/completions", `{"prompt":"a","max_tokens":1}`)
	if status != 200 || !strings.Contains(body, `"model":"recent`) {
		t.Errorf("the machine without an engine: %d %s", status, body)
	}
	if a, l, o := onAttic.Load(), onLate.Load(), onOffline.Load(); a != 1 || l != 1 || o != 1 {
		t.Errorf("%d, %d and %d installations, want one on each machine", a, l, o)
	}
}
