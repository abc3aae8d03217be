package engine

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"tandem/internal/fair"
	"tandem/internal/vector"
)

// VectorError says that the model computed NaN or an infinity for one input of Embed or Rank.
type VectorError struct {
	Input int // its index
}

func (e *VectorError) Error() string {
	return fmt.Sprintf("the result of input %d is not finite", e.Input)
}

// embedJob is one call of Embed. Its vectors belong to the owner goroutine until
// it has ended.
type embedJob struct {
	inputs  [][]Token
	vectors [][]float32
	done    chan error  // one slot: the outcome
	stop    func() bool // asked after each step whether to leave the other inputs out; nil: never

	// Guarded by engine.mu.
	next   int // first input that no step has taken
	left   int // inputs without a vector
	ended  bool
	ticket fair.Ticket // its cost is that of the inputs before fits
	fits   int         // first input that the job's next step has no room for
}

// end tells the caller the outcome, once.
func (j *embedJob) end(err error) { j.done <- err }

// embedInput is one input of a job in a step.
type embedInput struct {
	job   *embedJob
	index int
}

func (in embedInput) tokens() []Token { return in.job.inputs[in.index] }

// Embed computes one vector of unit length per input, in order. It returns
// ErrNoEmbeddings, a *PromptTooLongError, *InvalidTokenError, *QueueFullError or
// ErrClosed if the job is refused, the cause of ctx if that ends first, and else
// a *VectorError or what the engine says. The inputs may not be changed before it returns.
func (e *Engine) Embed(ctx context.Context, inputs [][]Token) ([][]float32, error) {
	return e.embedUntil(ctx, inputs, nil)
}

func (e *Engine) embedUntil(ctx context.Context, inputs [][]Token, stop func() bool) ([][]float32, error) {
	vectors, err := e.embedRawUntil(ctx, inputs, stop)
	for _, v := range vectors {
		vector.Normalize(v)
	}
	return vectors, err
}

func (e *Engine) embedRawUntil(ctx context.Context, inputs [][]Token, stop func() bool) ([][]float32, error) {
	if !e.info.Pooled || e.info.Ranks {
		return nil, ErrNoEmbeddings
	}
	return e.pool(ctx, inputs, stop)
}

// Rank computes how well the two texts of each input fit, from 0 to 1, in order. Its
// errors are those of Embed, with ErrNoRanks instead of ErrNoEmbeddings.
func (e *Engine) Rank(ctx context.Context, inputs [][]Token) ([]float32, error) {
	return e.rankUntil(ctx, inputs, nil)
}

func (e *Engine) rankUntil(ctx context.Context, inputs [][]Token, stop func() bool) ([]float32, error) {
	if !e.info.Ranks {
		return nil, ErrNoRanks
	}
	vectors, err := e.pool(ctx, inputs, stop)
	scores := make([]float32, len(vectors))
	for i, v := range vectors {
		scores[i] = v[0]
	}
	return scores, err
}

// pool computes what the backend makes of each input.
func (e *Engine) pool(ctx context.Context, inputs [][]Token, stop func() bool) ([][]float32, error) {
	limit := min(e.context, e.info.MicroBatch)
	for _, tokens := range inputs {
		if len(tokens) > limit {
			return nil, &PromptTooLongError{Tokens: len(tokens), Context: limit}
		}
		if err := e.checkTokens(tokens); err != nil {
			return nil, err
		}
	}
	if len(inputs) == 0 {
		return nil, nil
	}
	j := &embedJob{inputs: inputs, stop: stop, vectors: make([][]float32, len(inputs)), left: len(inputs), done: make(chan error, 1)}
	if err := e.enqueueJob(ctx, j); err != nil {
		return nil, err
	}
	e.poke()
	select {
	case err := <-j.done:
		if err != nil {
			return nil, err
		}
		return j.vectors[:j.next], nil
	case <-ctx.Done():
		e.mu.Lock()
		e.dropJobLocked(j)
		e.mu.Unlock()
		return nil, context.Cause(ctx)
	}
}

func (e *Engine) enqueueJob(ctx context.Context, j *embedJob) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	j.ticket.Client = clientOf(ctx)
	if err := e.refuseLocked(ctx, j.ticket.Tenant); err != nil {
		return err
	}
	for _, tokens := range j.inputs {
		j.ticket.Rest += e.inputCost(tokens)
	}
	e.planInputs(j)
	e.mu.embeds = append(e.mu.embeds, j)
	e.wakeLocked()
	return nil
}

// dropJobLocked forgets a job; steps ignore what they still compute of it.
func (e *Engine) dropJobLocked(j *embedJob) {
	j.ended = true
	if i := slices.Index(e.mu.embeds, j); i >= 0 {
		e.mu.embeds = slices.Delete(e.mu.embeds, i, i+1)
	}
}

// embedStep computes the vectors of some inputs. False: there are none.
func (e *Engine) embedStep() bool {
	if !e.info.Pooled {
		return false
	}
	inputs := e.nextInputs()
	if len(inputs) == 0 {
		return false
	}
	defer e.stopEarly(inputs[0].job)
	err := e.embed(inputs)
	if _, lost := errors.AsType[*CrashError](err); err == nil || lost || len(inputs) == 1 {
		e.settleInputs(inputs, err)
		return true
	}
	// One of them is at fault, or the engine was once: each gets a step of its own.
	var failed *embedJob
	for i, in := range inputs {
		if in.job == failed { // its other inputs must not count against the backend
			continue
		}
		one := inputs[i : i+1]
		if err = e.embed(one); err != nil {
			failed = in.job
		}
		e.settleInputs(one, err)
	}
	return true
}

// stopEarly ends a job with the vectors that it has, if its caller asks for that.
func (e *Engine) stopEarly(j *embedJob) {
	if j.stop == nil || !j.stop() {
		return
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if !j.ended {
		e.dropJobLocked(j)
		j.end(nil)
	}
}

// inputCost is the part of a step that an input takes, in tokens.
func (e *Engine) inputCost(tokens []Token) int {
	return max(len(tokens), e.info.MicroBatch/e.info.Sequences)
}

// planInputs finds the next inputs of a job that one step holds.
func (e *Engine) planInputs(j *embedJob) {
	room := e.info.MicroBatch
	for j.ticket.Cost = 0; j.fits < min(len(j.inputs), j.next+e.info.Sequences) && len(j.inputs[j.fits]) <= room; j.fits++ {
		room -= len(j.inputs[j.fits])
		j.ticket.Cost += e.inputCost(j.inputs[j.fits])
	}
	j.ticket.Rest -= j.ticket.Cost
}

// nextInputs fills a step from the job whose turn it is. Further jobs join only if the step
// completes them, so that a short job is not delayed by a part of a long one.
func (e *Engine) nextInputs() (inputs []embedInput) {
	e.mu.Lock()
	defer e.mu.Unlock()
	jobs := slices.Clone(e.mu.embeds)
	for room := e.info.MicroBatch; len(jobs) > 0; {
		tickets := make([]*fair.Ticket, len(jobs))
		for i, j := range jobs {
			tickets[i] = &j.ticket
		}
		i := slices.Index(tickets, e.mu.order.Next(tickets))
		j := jobs[i]
		for _, tokens := range j.inputs[j.next:j.fits] {
			room -= len(tokens)
		}
		if len(inputs) > 0 && (j.fits < len(j.inputs) || room < 0 || len(inputs)+j.fits-j.next > e.info.Sequences) {
			break
		}
		e.mu.order.Serve(tickets, &j.ticket)
		for ; j.next < j.fits; j.next++ {
			inputs = append(inputs, embedInput{j, j.next})
		}
		if j.next < len(j.inputs) { // it queues again, behind all others
			e.planInputs(j)
			e.mu.embeds = append(slices.DeleteFunc(e.mu.embeds, func(o *embedJob) bool { return o == j }), j)
			break
		}
		jobs = slices.Delete(jobs, i, i+1)
	}
	return inputs
}

// embed computes the vectors of inputs in one step and leaves no rows behind.
func (e *Engine) embed(inputs []embedInput) error {
	e.batch.Reset()
	for k, in := range inputs {
		for pos, t := range in.tokens() {
			e.batch.Add(t, pos, SeqID(k), true)
		}
	}
	err := e.checked(e.backend.Decode(&e.batch))
	e.stats.Steps++
	e.stats.LastStep = e.config.Now()
	if err == nil {
		e.stats.Computed += int64(e.batch.Len())
		err = e.readVectors(inputs)
	}
	for k := range inputs {
		e.backend.Remove(SeqID(k), 0)
	}
	if err == nil {
		e.notFinite = nil
	} else if _, bad := errors.AsType[*VectorError](err); bad && len(inputs) == 1 {
		return e.inputNotFinite(inputs[0].tokens(), err)
	}
	return err
}

func (e *Engine) readVectors(inputs []embedInput) error {
	for k, in := range inputs {
		v, err := e.backend.Embedding(SeqID(k))
		if err != nil {
			return err
		}
		if !vector.Finite(v) { // in a batch, another input may be the cause
			return &VectorError{Input: in.index}
		}
		in.job.vectors[in.index] = slices.Clone(v)
	}
	return nil
}

// settleInputs notes the outcome of inputs and ends the jobs that are complete or have
// failed.
func (e *Engine) settleInputs(inputs []embedInput, err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, in := range inputs {
		if in.job.ended {
			continue
		}
		in.job.left--
		if err != nil || in.job.left == 0 {
			e.dropJobLocked(in.job)
			in.job.end(err)
		}
	}
}
