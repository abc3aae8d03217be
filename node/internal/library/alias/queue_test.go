package alias

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"testing"
	"time"

	"tandem/cluster/quorum"
	"tandem/node/internal/contract"
	"tandem/node/internal/fleet"
	"tandem/node/internal/rpc"
	"tandem/scheduler"
)

// simulated is a model as it really is.
type simulated struct {
	contract.Limits
	paused, broken bool
}

func (m simulated) answers() bool { return !m.paused && !m.broken }

func someCapabilities(r *rand.Rand) []string {
	return slices.DeleteFunc(slices.Clone(contract.AliasCapabilities), func(string) bool { return r.IntN(3) > 0 })
}

// serve runs a queue to its end, and returns the model that answers, or -1.
func serve(t *testing.T, q *queue, models []simulated, tokens int) int {
	for attempts := 1; len(q.pending) > 0; attempts++ {
		if attempts > 2*len(models) {
			t.Fatalf("too many attempts: %+v", q)
		}
		i, choice := q.next()
		switch m := models[i]; {
		case i > 0 && choice.Reason == "":
			t.Fatalf("a fallback has no reason: %+v", q)
		case !m.answers():
			q.failed(i, choice, contract.Busy(http.StatusServiceUnavailable, time.Second, "gone"))
		case tokens >= m.Context && (choice.Whole || !q.needs.Truncate):
			q.failed(i, choice, contract.ContextExceeded(tokens, m.Context))
		default:
			return i
		}
	}
	return -1
}

func TestARequestGetsAModelThatMeetsItsNeeds(t *testing.T) {
	for seed := range uint64(20000) {
		r := rand.New(rand.NewPCG(seed, 0))
		needs := contract.Needs{Capabilities: someCapabilities(r), Truncate: r.IntN(2) == 0}
		tokens := 50 + 100*r.IntN(5)
		var models []simulated
		var options []option
		for i := range 1 + r.IntN(5) {
			m := simulated{contract.Limits{Context: 100 * (1 + r.IntN(4)), Lacks: someCapabilities(r)}, r.IntN(5) == 0, r.IntN(8) == 0}
			var err error
			if m.paused {
				err = &scheduler.NotReadyError{Why: "paused"}
			}
			o := judge(fmt.Sprint("m", i), fleet.Wait{Time: time.Duration(r.IntN(20)) * time.Second}, err, 10*time.Second)
			listed := m.Limits
			if r.IntN(6) == 0 {
				listed.Context = 0
			}
			o.compare([]contract.Limits{listed}, needs)
			models = append(models, m)
			options = append(options, o)
		}
		got := serve(t, newQueue(options, needs), models, tokens)
		if got < 0 && explain(quorum.Alias{}, options) == nil {
			t.Fatalf("seed %d: no answer and no error", seed)
		}
		for i, m := range models {
			if !m.answers() {
				continue
			}
			if got < 0 && needs.Truncate {
				t.Fatalf("seed %d: no answer, but m%d could truncate: %+v", seed, i, options)
			}
			if tokens >= m.Context || options[i].losses() > 0 {
				continue
			}
			if got < 0 || tokens >= models[got].Context || options[got].losses() > 0 {
				t.Fatalf("seed %d: model %d answers, but only m%d takes the whole request: %+v", seed, got, i, options)
			}
		}
	}
}

func TestReasoningChoosesOnlyAmongModelsWithinTheWait(t *testing.T) {
	thinking := []string{contract.ThinkingCapability}
	for rank, want := range map[rank]int{ready: 1, slow: 0, unavailable: 0} {
		options := []option{{model: "plain", lacks: thinking}, {model: "deep", rank: rank}}
		i, choice := newQueue(options, contract.Needs{Capabilities: thinking}).next()
		if i != want || slices.Equal(choice.Optional, thinking) != (want == 0) {
			t.Errorf("rank %d: %+v", rank, choice)
		}
	}
}

func TestARejectionTriesOnlyModelsThatMayDoBetter(t *testing.T) {
	unsupported := contract.BadRequest("grammar", "no grammars")
	unsupported.Code = contract.CodeUnsupported
	for err, want := range map[error]string{
		contract.ContextExceeded(300, 200):       "[larger unknown]",
		contract.BadRequest("schema", "invalid"): "[]",
		unsupported:                              "[smaller equal larger unknown]",
	} {
		q := newQueue([]option{{model: "first", context: 200}, {model: "smaller", context: 100}, {model: "equal", context: 200},
			{model: "larger", context: 400}, {model: "unknown"}}, contract.Needs{})
		i, choice := q.next()
		q.failed(i, choice, err)
		if got := fmt.Sprint(q.fallbacks()); got != want {
			t.Errorf("after %q: %s, want %s", err, got, want)
		}
		if got := rpc.AsAPIError("", explain(quorum.Alias{}, q.options)); got.Message != err.Error() {
			t.Errorf("%q became %q", err, got.Message)
		}
	}
}

func TestAModelHasTheLimitsOfItsBestReplica(t *testing.T) {
	needs := contract.Needs{Capabilities: contract.AliasCapabilities}
	replicas := []contract.Limits{{Context: 100, Lacks: contract.AliasCapabilities}, {Context: 300, Lacks: []string{contract.VisionCapability}}}
	for numCtx, want := range map[int]int{0: 300, 200: 200, 400: 300} {
		needs.Context = numCtx
		var o option
		o.compare(replicas, needs)
		if o.context != want || fmt.Sprint(o.lacks) != "[vision]" {
			t.Errorf("num_ctx %d: %+v", numCtx, o)
		}
	}
}
