package pipeline_test

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	"tandem/internal/household"
	"tandem/node"
)

func TestPinLoadsAndMovesAPipeline(t *testing.T) {
	household.Run(t, func(t *testing.T, h house) {
		nodes := machines(h, llama(), 3, "--stages 2 --keep-alive 1s")
		complete(t, nodes[0], request("a", 1, "")) // its digest is known now
		nodes[0].Until("it has reported the model as split", func(node.Status) bool {
			status, _, data := nodes[0].Post("/admin/models/pin", `{"model":"big","replicas":9}`)
			return status == http.StatusConflict && strings.Contains(data, "only one replica")
		})
		for _, on := range [][]string{{"n0", "n1"}, {"n1", "n2"}} {
			if status, _, data := nodes[0].Post("/admin/models/pin", `{"model":"big","nodes":["`+strings.Join(on, `","`)+`"]}`); status != http.StatusOK {
				t.Fatal(status, data)
			}
			nodes[0].Until("the pipeline runs on its nodes", func(s node.Status) bool {
				return slices.Equal(s.Pins[0].Loaded, on) && len(s.Pipelines) == 1 && s.Pipelines[0].State == "ready"
			})
			if c := complete(t, nodes[2], request("a", 1, "")); !strings.Contains(c.stages, on[0]) || !strings.Contains(c.stages, on[1]) {
				t.Errorf("stages %q, want %v", c.stages, on)
			}
		}
	})
}
