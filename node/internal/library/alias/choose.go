package alias

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"tandem/cluster/quorum"
	"tandem/internal/units"
	"tandem/node/internal/contract"
	"tandem/node/internal/fleet"
	"tandem/node/internal/rpc"
	"tandem/scheduler"
)

// rank sorts the models of an alias by what is known of them before a request.
type rank int

const (
	ready    rank = iota
	slow          // its expected wait exceeds that of the alias
	doubtful      // its queues are full, or its nodes have just failed
	unavailable
)

// option is one model of an alias, at the time of a request.
type option struct {
	model string
	rank  rank
	wait  fleet.Wait
	why   string // it is not ready, it lacks something, or its attempt has failed
	err   error  // of its attempt

	lacks    []string // the capabilities that the request needs and the model is known not to have
	context  int      // the longest that the request can get; 0: not known
	tooSmall bool     // it has refused the prompt as too long
}

// survey looks at all models of an alias.
func (as *Aliases) survey(ctx context.Context, a quorum.Alias) (options []option) {
	for _, model := range a.Models {
		wait, err := as.models.Wait(ctx, model)
		options = append(options, judge(model, wait, err, a.Wait))
	}
	return options
}

// judge ranks a model by the result of Models.Wait; a limit of 0 is none.
func judge(model string, wait fleet.Wait, err error, limit time.Duration) option {
	o := option{model: model, wait: wait}
	_, full := errors.AsType[*scheduler.Busy](err)
	switch {
	case full:
		o.rank, o.why = doubtful, "its queues are full"
	case err != nil:
		o.rank, o.why = unavailable, describe(model, err)
	case wait.Failing:
		o.rank, o.why = doubtful, wait.Node+" has just failed"
	case limit > 0 && wait.Time > limit:
		o.rank, o.why = slow, fmt.Sprintf("expected wait of %s on %s%s exceeds %s", units.Seconds(wait.Time.Seconds()), wait.Node, cause(wait), limit)
	}
	return o
}

func cause(wait fleet.Wait) string {
	switch {
	case wait.Asleep:
		return " (asleep)"
	case wait.Cold:
		return " (not loaded)"
	}
	return ""
}

// describe says why a model cannot answer, in words that a client may see.
func describe(model string, err error) string {
	if notReady, ok := errors.AsType[*scheduler.NotReadyError](err); ok {
		return notReady.Why
	}
	refusal, known := errors.AsType[*contract.Error](rpc.Refusal(model, err))
	switch {
	case !known: // its text may have a path of this machine
		return "internal error"
	case refusal.Status == http.StatusNotFound:
		return "no node has it"
	}
	return refusal.Message
}

// order returns the indexes of options in the order in which a request tries them: those that are
// ready as the owner listed them, then the slow ones by their wait. The others come last, because
// the reports may be out of date. A model that would lose images or tools follows all available
// ones that would not, however slow. One without reasoning follows only those of its rank.
func order(options []option) []int {
	indexes := make([]int, len(options))
	for i := range indexes {
		indexes[i] = i
	}
	slices.SortStableFunc(indexes, func(i, j int) int {
		a, b := options[i], options[j]
		if a.rank == unavailable || b.rank == unavailable {
			return cmp.Compare(a.rank, b.rank)
		}
		bySuitability := cmp.Or(cmp.Compare(a.losses(), b.losses()), cmp.Compare(a.rank, b.rank), cmp.Compare(len(a.lacks), len(b.lacks)))
		if bySuitability == 0 && a.rank == slow {
			return cmp.Compare(a.wait.Time, b.wait.Time)
		}
		return bySuitability
	})
	return indexes
}

// reasons says why each of some options does not answer.
func reasons(options []option) string {
	var parts []string
	for _, o := range options {
		if o.why != "" {
			parts = append(parts, o.model+": "+o.why)
		}
	}
	return strings.Join(parts, "; ")
}
