package runner

import (
	"math"
	"testing"

	"tandem/internal/capacity"
)

func FuzzDecodeResults(f *testing.F) {
	f.Add(`{"version":1,"results":[{"digest":"d","basis":"b","gpus":"CUDA0,CUDA1","tensor":true,"decode_rate":117,"prefill_rate":1500,"depth":16384,"rereads":0.03}]}`)
	f.Add(`{"version":1,"results":[{"decode_rate":-1},{"prefill_rate":1e-320},{"problem":"it hung","until":"2027-01-01T00:00:00Z"}]}`)
	f.Fuzz(func(t *testing.T, text string) {
		stored, _ := decodeResults([]byte(text))
		for _, r := range stored {
			c := capacity.Candidate{Kind: r.Kind, Rates: capacity.Rates{Decode: 10, Prefill: 100}, Slots: 1}
			if seconds := (capacity.Results{r.Result}).Seconds(c, capacity.Traffic{}); !(seconds > 0) || math.IsInf(seconds, 0) {
				t.Fatalf("%+v takes %v s", r, seconds)
			}
		}
	})
}
