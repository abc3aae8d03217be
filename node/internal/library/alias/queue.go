package alias

import (
	"slices"

	"tandem/node/internal/contract"
	"tandem/node/internal/rpc"
)

// queue decides which models of an alias one request tries, and how. It does no I/O.
type queue struct {
	options []option
	needs   contract.Needs
	pending []int // indexes of options, in the order of their attempts
}

func newQueue(options []option, needs contract.Needs) *queue {
	return &queue{options: options, needs: needs, pending: order(options)}
}

// next removes the next model from the queue, and returns its index and its terms.
func (q *queue) next() (int, contract.Choice) {
	i := q.pending[0]
	q.pending = q.pending[1:]
	o := q.options[i]
	hasLarger := !o.tooSmall && slices.ContainsFunc(q.pending, func(k int) bool { return q.options[k].mayHoldMore(o) })
	return i, contract.Choice{
		Model:     o.model,
		Reason:    reasons(q.options[:i]),
		Optional:  optional(o, q.options),
		Whole:     hasLarger && q.needs.Truncate,
		MayNotFit: hasLarger && o.wait.Cold && 0 < o.context && o.context < q.needs.Bytes,
	}
}

// fallbacks returns the pending models.
func (q *queue) fallbacks() (models []string) {
	for _, k := range q.pending {
		models = append(models, q.options[k].model)
	}
	return models
}

// hasSubstitute reports whether a pending model may serve as much of the request as model i.
func (q *queue) hasSubstitute(i int) bool {
	return slices.ContainsFunc(q.pending, func(k int) bool {
		return !q.options[k].tooSmall && q.options[k].losses() <= q.options[i].losses()
	})
}

// failed records the error of an attempt, and leaves the models that may still answer.
func (q *queue) failed(i int, choice contract.Choice, err error) {
	o := &q.options[i]
	o.err = err
	o.why = describe(o.model, err)
	switch {
	case rpc.ExceedsContext(err):
		o.tooSmall = true
		q.preferLarger(i, choice.Whole)
	case dueToRequest(err) && !unsupported(err) && q.preferred() == i:
		q.pending = nil // the owner asked for a fallback only if this model cannot serve the request
	}
}

// preferLarger leaves the models that may fit a prompt that is too long for model i. If that one
// can truncate it, it does so after them, and the rest remain as its fallbacks.
func (q *queue) preferLarger(i int, canTruncate bool) {
	var larger, rest []int
	for _, k := range q.pending {
		if q.options[k].mayHoldMore(q.options[i]) {
			larger = append(larger, k)
		} else {
			rest = append(rest, k)
		}
	}
	q.pending = larger
	if canTruncate {
		q.pending = slices.Concat(larger, []int{i}, rest)
	}
}

// preferred is the model that would answer if all were ready.
func (q *queue) preferred() int {
	allReady := slices.Clone(q.options)
	for i := range allReady {
		allReady[i].rank = ready
	}
	return order(allReady)[0]
}
