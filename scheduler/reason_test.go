package scheduler_test

import (
	"math"
	"math/rand/v2"
	"regexp"
	"strings"
	"testing"
	"time"

	"tandem/scheduler"
)

// The cost also counts decode time and harm to other streams; neither belongs in a TTFT.
func TestReasonStatesTheTTFTEstimate(t *testing.T) {
	figure := regexp.MustCompile(`estimated TTFT ([\d.]+) (m?s)`)
	rounding := map[string]float64{"ms": 0.501, "s": 50.001}
	random := rand.New(rand.NewPCG(1, 0))
	checked := 0
	for range 5000 {
		d, err := scheduler.Place(anyState(random), anyRequest(random))
		if err != nil {
			continue
		}
		checked++
		m := figure.FindStringSubmatch(d.Reason)
		if m == nil || strings.Count(d.Reason, "TTFT") != 1 {
			t.Fatalf("%q: want one TTFT", d.Reason)
		}
		stated, err := time.ParseDuration(m[1] + m[2])
		if err != nil || math.Abs(stated.Seconds()*1000-d.EstimateMs) > rounding[m[2]] {
			t.Fatalf("%q: the estimate is %.1f ms (%v)", d.Reason, d.EstimateMs, err)
		}
		if _, clauses, _ := strings.Cut(d.Reason, ": "); !strings.HasPrefix(clauses, d.KVReason) || (d.KVReason == "") != (d.Cached == 0) {
			t.Fatalf("%q: with %d cached tokens the KV clause is %q", d.Reason, d.Cached, d.KVReason)
		}
	}
	if checked < 200 {
		t.Errorf("only %d decisions", checked)
	}
}
