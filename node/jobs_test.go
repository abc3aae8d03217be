package node_test

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/internal/sockets/memnet"
	"tandem/node"
	"tandem/node/models/gguf/gguftest"
)

const coder = `{"model":"coder"}`

// slowPair publishes coder, and starts two nodes that need about a minute for a download of it.
func slowPair(t *testing.T, h *household.House) (a, b *household.Machine) {
	const seconds = 60
	w := gguftest.Llama().Writer()
	w.Set("general.description", strings.Repeat("x", 4<<20))
	file, err := w.Bytes()
	if err != nil {
		t.Fatal(err)
	}
	h.Publish("coder", file)
	h.SetInternet(memnet.Link{BitsPerSecond: float64(8 * len(file) / seconds)})
	nodes := h.StartCluster(2, household.Spec{})
	return nodes[0], nodes[1]
}

// abandonPull starts a pull whose client leaves before its end.
func abandonPull(t *testing.T, n *household.Machine, fields string) {
	t.Helper()
	ctx, leave := context.WithTimeout(t.Context(), 5*time.Second)
	defer leave()
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, n.URL+"/api/pull", strings.NewReader(`{"model":"coder","stream":false`+fields+`}`))
	if err != nil {
		t.Fatal(err)
	}
	if resp, err := n.Client.Do(req); err == nil {
		resp.Body.Close()
		t.Fatalf("the pull has ended with %s before its client left", resp.Status)
	}
}

func wantDeletion(t *testing.T, n *household.Machine, path string, status int, body string) {
	t.Helper()
	got, data := n.Delete(path, coder)
	if got != status || !strings.Contains(data, body) || body == "" && data != "" {
		t.Fatalf("DELETE %s on %s: %d %s, want %d %s", path, n.Name, got, data, status, body)
	}
}

func TestAPullWithoutItsClientIsListedAndCanBeCancelled(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		a, b := slowPair(t, h)
		abandonPull(t, a, `,"all":true`)
		abandonPull(t, b, "")
		for n, status := range map[*household.Machine]string{a: "pulling", b: "waiting for n1"} {
			getting := n.Status(t.Context()).(node.Status).Getting
			if len(getting) != 1 || !getting[0].Pull || !strings.HasPrefix(getting[0].Status, status) {
				t.Fatalf("%s lists %+v, want one pull that is %s", n.Name, getting, status)
			}
		}
		wantDeletion(t, a, fmt.Sprintf("/admin/nodes/%s/api/pull", b.ID()), http.StatusOK, "")
		wantDeletion(t, a, "/api/pull", http.StatusOK, "")
		time.Sleep(3 * time.Minute)
		for _, n := range []*household.Machine{a, b} {
			if getting := n.Status(t.Context()).(node.Status).Getting; len(getting) > 0 || listsCoder(n) {
				t.Errorf("the pull of %s went on: %+v", n.Name, getting)
			}
		}
		wantDeletion(t, a, "/api/pull", http.StatusNotFound, "no pull")
	})
}

func TestAPullForAllReachesThemWithoutItsClient(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		a, b := slowPair(t, h)
		abandonPull(t, a, `,"all":true`)
		time.Sleep(4 * time.Minute)
		wantDeletion(t, a, "/api/delete", http.StatusOK, `{"remains_on":["`+b.Name+`"]}`)
		if downloads := h.Downloads(); downloads != 1 {
			t.Errorf("%d downloads, want 1", downloads)
		}
	})
}

func TestADeletionSaysWhatIsLeft(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		h.Publish("coder", coderFile(t, 1))
		nodes := h.StartCluster(3, household.Spec{})
		pullCoder(t, nodes...)
		nodes[2].Shutdown()
		wantDeletion(t, nodes[0], "/api/delete?local", http.StatusOK, fmt.Sprintf(`{"remains_on":["n2","n3"],"freed_bytes":%d}`, len(coderFile(t, 1))))
		wantDeletion(t, nodes[0], "/api/delete?local", http.StatusNotFound, "it is on n2")
		wantDeletion(t, nodes[0], "/api/delete", http.StatusOK, `{"deleted_on":["n2","n3"],"pending":["n3 is away, and deletes the model when it returns"]}`)
		nodes[2].Start()
		time.Sleep(time.Minute)
		if listsCoder(nodes[2]) {
			t.Error("the model is still listed")
		}
		pullCoder(t, nodes[0])
		time.Sleep(time.Minute) // the others copy the default model
		wantDeletion(t, nodes[0], "/api/delete", http.StatusOK, `{"deleted_on":["n2","n3"]}`)
	})
}
