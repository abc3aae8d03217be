package pipeline_test

import (
	"bufio"
	"net/http"
	"strings"
	"testing"

	"tandem/internal/household"
	"tandem/node"
)

// A low-priority stream holds the only slot of a pipeline. It yields to another key, whose request
// enters at another node, and continues from the stages' caches with the same text.
func TestLowPriorityYieldsThePipeline(t *testing.T) {
	household.Run(t, func(t *testing.T, h house) {
		const low, normal = "secret-of-low", "secret-of-normal"
		nodes := machines(h, llama(), 2, "--stages 2 --parallel 1 --api-key a:low="+low+" --api-key b="+normal)
		nodes[1].Until("it knows the model's digest", func(node.Status) bool {
			code, _ := nodes[1].PostAs(normal, "/api/show", `{"model":"big"}`)
			return code == http.StatusOK
		})
		prompt := strings.Repeat("a long prompt ", 20)
		read := func(enough func(events int) bool) (text string, events int) {
			r, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, nodes[1].URL+"/v1/completions", strings.NewReader(request(prompt, 20000, `,"stream":true`)))
			r.Header.Set("Authorization", "Bearer "+low)
			resp, err := nodes[1].Client.Do(r)
			if err != nil || resp.StatusCode != http.StatusOK {
				t.Fatal(resp, err)
			}
			defer resp.Body.Close()
			for lines := bufio.NewScanner(resp.Body); lines.Scan(); {
				if piece := streamedText(strings.NewReader(lines.Text())); piece != "" {
					if text, events = text+piece, events+1; enough(events) {
						return text, events
					}
				}
			}
			t.Fatalf("the stream ended after %d events", events)
			return "", 0
		}
		status := make(chan int, 1)
		resumed := 0
		got, events := read(func(events int) bool {
			if events == 1 {
				go func() {
					code, _ := nodes[1].PostAs(normal, "/v1/completions", request("hi", 20, ""))
					status <- code
				}()
			}
			resumed += len(status)
			return resumed == 200
		})
		if code := <-status; code != http.StatusOK {
			t.Errorf("the other key got %d", code)
		}
		nodes[1].Until("it has restored its layers", func(s node.Status) bool { return s.KV.TokensSpared > 0 })
		if want, _ := read(func(n int) bool { return n == events }); got != want {
			t.Errorf("the %d events differ from those of a stream that did not yield", events)
		}
	})
}
