package node_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"tandem/internal/household"
)

// fragileText is the response to a prompt whose KV is wrong if the file changes; "" if there is none.
func fragileText(n *household.Machine, tokens int) (status int, text string) {
	status, _, data := n.Post("/v1/completions", fmt.Sprintf(`{"model":"coder","prompt":"%s~","max_tokens":%d,"temperature":0}`, strings.Repeat("def f(): ", 20), tokens))
	var r struct{ Choices []struct{ Text string } }
	if json.Unmarshal([]byte(data), &r) != nil || len(r.Choices) == 0 {
		return status, ""
	}
	return status, r.Choices[0].Text
}

func TestAFileThatIsServedInPlaceChanges(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		path := filepath.Join(t.TempDir(), "coder.gguf")
		h.Overwrite(path, coderFile(t, 1))
		desk := h.Start(household.Spec{Name: "desk", Flags: "--model " + path})
		hub := h.Start(household.Spec{Name: "hub", Flags: noCopies + " --model " + h.Tiny})
		h.Settle()
		_, first := fragileText(hub, 8)
		want := func(when string, n *household.Machine, wantStatus int, wantText string) {
			t.Helper()
			if status, text := fragileText(n, 8); status != wantStatus || text != wantText {
				t.Errorf("%s, %s responds with %d %q, want %d %q", when, n.Name, status, text, wantStatus, wantText)
			}
		}

		running := make(chan int)
		go func() {
			status, _ := fragileText(desk, 500)
			running <- status
		}()
		time.Sleep(time.Second)
		h.Overwrite(path, coderFile(t, 2))
		if status := <-running; status != http.StatusServiceUnavailable {
			t.Errorf("a response that was running ends with %d", status)
		}
		status, second := fragileText(desk, 8)
		if status != http.StatusOK || second == first || strings.Contains(second, "#") {
			t.Fatalf("the second version writes %d %q, and the first %q", status, second, first)
		}

		time.Sleep(time.Second)
		h.Overwrite(path+".new", coderFile(t, 1))
		if err := os.Rename(path+".new", path); err != nil {
			t.Fatal(err)
		}
		want("after a rename", desk, http.StatusOK, first)
		time.Sleep(time.Minute)

		for when, spoil := range map[string]func(){
			"half written": func() { h.Overwrite(path, coderFile(t, 2)[:1000]) },
			"missing":      func() { os.Remove(path) },
		} {
			spoil()
			for range 2 { // before and after the next report
				want(when, hub, http.StatusServiceUnavailable, "")
				want(when, desk, http.StatusServiceUnavailable, "")
				time.Sleep(time.Minute)
			}
			h.Overwrite(path, coderFile(t, 2))
			time.Sleep(2 * time.Minute)
			want("after it was "+when, hub, http.StatusOK, second)
		}
	})
}
