package reports

import (
	"encoding/json"
	"slices"
	"testing"

	"tandem/scheduler"
)

func TestSplitSizeKeepsTheLegalCuts(t *testing.T) {
	for _, cuts := range [][]int{nil, {2}, {1, 2, 3}} {
		m := scheduler.EvenStageModel(4, 400, 40)
		m.Cuts, m.Host = cuts, []int64{0, 0, 0, 7}
		data, err := json.Marshal(NewSplitSize(m))
		var size SplitSize
		if err != nil || json.Unmarshal(data, &size) != nil {
			t.Fatal(string(data), err)
		}
		if got := size.StageModel(); !slices.Equal(got.Cuts, cuts) || !slices.Equal(got.Host, m.Host) {
			t.Errorf("%s became %+v", data, got)
		}
	}
	if got := (SplitSize{Layers: 4, Cuts: []int{9, 2, -1, 2}}).StageModel().Cuts; !slices.Equal(got, []int{2}) {
		t.Errorf("invalid cuts became %v", got)
	}
}
