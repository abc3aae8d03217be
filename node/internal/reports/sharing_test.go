package reports

import (
	"testing"

	"tandem/node/engine"
)

func TestOnlyARegularPatternOfRowsIsReported(t *testing.T) {
	for _, c := range []struct {
		layers []int
		want   int
	}{{[]int{3, 7, 11}, 4}, {[]int{5, 11}, 6}, {[]int{0, 4, 8}, 0}, {[]int{3, 7, 10}, 0}, {nil, 0}} {
		if got := rowsEvery(engine.Info{Layers: 12, Ranges: &engine.Ranges{KV: c.layers}}); got != c.want {
			t.Errorf("rows in the layers %v of 12: got %d, want %d", c.layers, got, c.want)
		}
	}
}
