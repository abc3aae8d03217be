package pipeline_test

import (
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/internal/sockets/memnet"
	"tandem/node/models/gguf/gguftest"
)

func TestLayersOfAnInterruptedPullAreShownAndDeleted(t *testing.T) {
	household.Run(t, func(t *testing.T, h house) {
		large := gguftest.Llama()
		large.Layers = 8
		large.Embedding = 256
		large.FF = 512
		file := large.Bytes()
		h.Publish("big", file)
		h.SetInternet(memnet.Link{BitsPerSecond: float64(8*len(file)) / 60})
		nodes := h.StartCluster(2, spec{Flags: "--stages 2 --planner off" + oneSlot})
		client := *nodes[0].Client
		client.Timeout = 30 * time.Second
		if _, err := client.Post(nodes[0].URL+"/api/pull", "application/json", strings.NewReader(`{"model":"big","stream":false}`)); err == nil {
			t.Fatal("the pull has ended in half of its time")
		}
		nodes[0].Restart()
		h.Settle()

		if _, list := nodes[0].Get("/admin/models/trash"); !strings.Contains(list, `"unfinished_layers"`) || !strings.Contains(list, `"big:latest"`) {
			t.Errorf("the trash: %s", list)
		}
		if status, _, data := nodes[0].Post("/admin/models/restore", `{"model":"big"}`); status != http.StatusNotFound {
			t.Errorf("a restore: %d %s", status, data)
		}
		post(t, nodes[0], "/admin/cluster/withdraw", `{"model":"big"}`)
		if left, _ := os.ReadDir(sliceDir(nodes[1])); len(left) > 0 {
			t.Errorf("left on the stage: %v", left)
		}
	})
}
