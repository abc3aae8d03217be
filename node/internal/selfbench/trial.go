package selfbench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"tandem/internal/capacity"
	"tandem/internal/clip"
	"tandem/internal/trial"
	"tandem/node/internal/contract"
	"tandem/node/internal/runner"
	"tandem/node/models"
)

const (
	// trialLimit bounds a trial, and trialPlanned is what its plan may take of that.
	trialLimit   = 10 * time.Minute
	trialPlanned = trialLimit * 2 / 3
	// layoutsTried bounds the layouts of a trial, and layoutTime the measurement of each.
	layoutsTried = 6
	layoutTime   = 90 * time.Second
	// A load hangs if it takes loadFactor times as long as expected, and loadTime more.
	loadFactor, loadTime = 4, time.Minute
	// problemMax bounds the text of a failure, in bytes.
	problemMax = 300
	// stoppedIn is the problem of a layout while it is tried, in case that it takes the machine down.
	stoppedIn = "the node stopped during its trial"
)

var errTimeLimit = errors.New("its time limit was reached")

// layoutTrial measures some layouts of a model. The first is the known one, which serves it.
type layoutTrial struct {
	*Bench
	model      models.Model
	candidates []runner.Candidate
	exercise   exercise
	report     trial.LayoutReport
	progress   func(trial.LayoutReport)
	known      reference
	results    capacity.Results
	leftOut    int // candidates
}

// newTrial leaves out the last candidates if their loads would take too long, and gives each of the others at most so long.
func (b *Bench) newTrial(m models.Model, candidates []runner.Candidate, each time.Duration) *layoutTrial {
	t := &layoutTrial{Bench: b, model: m, progress: func(trial.LayoutReport) {}}
	loads := candidates[0].LoadSeconds // which brings the best one back
	for i, c := range candidates[:min(len(candidates), layoutsTried)] {
		if i == 0 {
			t.candidates = append(t.candidates, c)
		} else if loads+c.LoadSeconds < trialPlanned.Seconds()*2/3 {
			t.candidates = append(t.candidates, c)
			loads += c.LoadSeconds
		}
	}

	t.leftOut = len(candidates) - len(t.candidates)

	spec, w := runner.GenerateSpec(m), b.runner.Layouts.Workload(m)
	rates := candidates[0].Rates
	if f, ok := b.Results(m); ok { // its prompts are short, and so slower for each token than these
		first, _ := f.prefillLine()
		rates = capacity.Rates{Decode: 1000 / f.Decode[0].Ms, Prefill: max(1000/first, min(candidates[0].Predicted.Prefill, 10*1000/first))}
	}
	context := b.runner.Layouts.Offer(m).Context
	if loaded := b.runner.Serving(spec); loaded != nil {
		context = loaded.Prompt.Context
	}
	seconds := min(each.Seconds(), max(trialPlanned.Seconds()-loads, 0)/float64(len(t.candidates)))
	t.exercise = newExercise(w, rates, seconds, context)

	x := t.exercise
	t.report = trial.LayoutReport{Model: m.Name, Architecture: m.Info.Architecture, Quantization: m.Info.Quantization, Bytes: m.Size,
		Version: b.env.Version, Engine: b.runner.Supervisor.ActiveEngine(m).Name, Depth: x.depth, Prompt: x.prompt, Response: x.response,
		Seconds: min(loads+float64(len(t.candidates))*x.seconds(rates), trialLimit.Seconds())}
	for _, c := range t.candidates {
		t.report.Layouts = append(t.report.Layouts, trial.LayoutRow{Layout: c.Layout, Devices: c.Devices, CopyBytes: c.CopyBytes, Predicted: c.Predicted})
	}
	return t
}

// planTrial is the trial that an owner gets.
func (b *Bench) planTrial(ctx context.Context, m models.Model) (*layoutTrial, error) {
	if m.Info.IsEmbedding {
		return nil, contract.BadRequest("model", "model: %s makes embeddings; name a model that generates text", m.Name)
	}
	candidates := b.runner.Candidates(ctx, m)
	if len(candidates) == 0 {
		return nil, contract.Busy(http.StatusServiceUnavailable, time.Minute, "model %s has no layout on the machines that are here now; `tandem run %s` says what it lacks", m.Name, m.Name)
	}
	return b.newTrial(m, candidates, layoutTime), nil
}

// PlanLayouts says what TryLayouts would do.
func (b *Bench) PlanLayouts(ctx context.Context, m models.Model) (trial.LayoutReport, error) {
	t, err := b.planTrial(ctx, m)
	if err != nil {
		return trial.LayoutReport{}, err
	}
	return t.report, nil
}

// TryLayouts loads a model, measures its layouts, and leaves it loaded with the fastest.
func (b *Bench) TryLayouts(ctx context.Context, m models.Model, progress func(trial.LayoutReport)) (trial.LayoutReport, error) {
	if !b.asked.CompareAndSwap(false, true) {
		return trial.LayoutReport{}, contract.Busy(http.StatusConflict, time.Minute, "%v; wait for its end, or interrupt it", runner.ErrTrialRuns)
	}
	defer b.asked.Store(false)
	defer b.env.Activity.Hold()()
	ctx, cancel := context.WithTimeoutCause(ctx, trialLimit, errTimeLimit)
	defer cancel()

	// The node's own measurements give way, and may have to load the model again.
	b.runner.EndTrial(ctx)
	select {
	case b.working <- struct{}{}:
		defer func() { <-b.working }()
	case <-ctx.Done():
		return trial.LayoutReport{}, context.Cause(ctx)
	}
	if !b.runner.IsLoaded(m.Name) {
		progress(trial.LayoutReport{Model: m.Name, Step: "loading " + m.Name})
		if err := b.runner.Preload(ctx, m, 0, "its layouts are measured"); err != nil {
			return trial.LayoutReport{}, err
		}
	}
	t, err := b.planTrial(ctx, m)
	if err != nil {
		return trial.LayoutReport{}, err
	}
	t.progress = progress
	return t.run(ctx), nil
}

// run records the rates only if nothing interrupts it, and the problems in any case.
func (t *layoutTrial) run(ctx context.Context) trial.LayoutReport {
	t.measuring.Store(true)
	defer t.measuring.Store(false)
	running, ctx, err := t.runner.BeginTrial(ctx, t.model)
	if err != nil {
		return t.end(err)
	}
	for i := 0; err == nil && i < len(t.candidates); i++ {
		err = t.try(ctx, running, i)
	}
	if errors.Is(err, errTimeLimit) && len(t.results) > 1 {
		err = nil
	}
	if err == nil {
		t.runner.Layouts.Record(t.model, t.results...)
		t.noteExpertCache(t.model, t.results)
	}
	t.show("loading the layout that stays", len(t.candidates), 0)
	if failed := running.End(); failed != nil && err == nil {
		err = fmt.Errorf("the model did not load afterwards: %w", failed)
	}
	return t.end(err)
}

// try measures one candidate. An error ends the trial; a fault of the candidate is none.
func (t *layoutTrial) try(ctx context.Context, running *runner.Trial, i int) error {
	c, row, layouts := t.candidates[i], &t.report.Layouts[i], &t.runner.Layouts
	earlier, _ := layouts.Results(t.model).Of(c.Kind)
	earlier.Kind = c.Kind
	if i > 0 {
		layouts.RuleOut(t.model, c.Kind, stoppedIn, 0)
	}
	result, candidate, err := t.measure(ctx, running, i)
	switch {
	case err == nil:
	case ctx.Err() != nil:
		err = context.Cause(ctx)
	case t.runner.Splitter != nil && !t.runner.Splitter.Reachable(ctx, c.Kind):
		err = runner.ErrMachineLost
	case i == 0 || errors.Is(err, runner.ErrMachineLost):
	case errors.Is(err, runner.ErrNoSuchPlace):
		row.Problem = "not measured: " + err.Error()
		err = nil
	default:
		row.Problem = clip.Text(t.runner.Layouts.WithoutPaths(t.model, err.Error()), problemMax)
		t.env.Log.Warn("a layout failed its trial, and is not loaded unasked", "model", t.model.Name, "layout", c.Layout, "error", err)
		layouts.RuleOut(t.model, c.Kind, row.Problem, 0)
		return nil
	}
	if i > 0 {
		layouts.Record(t.model, earlier)
	}
	if err == nil && row.Problem == "" {
		t.results = append(t.results, result)
		row.Measured = result.Rates
		row.TurnSeconds = t.results.Seconds(candidate, layouts.Workload(t.model).Traffic)
	}
	return err
}

func (t *layoutTrial) measure(ctx context.Context, running *runner.Trial, i int) (capacity.Result, capacity.Candidate, error) {
	c := t.candidates[i]
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var l runner.Trying
	var err error
	if i == 0 {
		l, err = running.Borrow(ctx)
	} else {
		t.show("loading "+c.Layout, i, 0)
		limit := time.AfterFunc(loadTime+time.Duration(loadFactor*c.LoadSeconds*float64(time.Second)), func() { cancel(errHung) })
		l, err = running.Open(ctx, c.Kind, t.exercise.context())
		limit.Stop()
	}
	if err != nil {
		return capacity.Result{}, capacity.Candidate{}, cmp.Or(context.Cause(ctx), err)
	}
	defer l.Close()
	step := func(share float64) { t.show("measuring "+c.Layout, i, share) }
	step(0)
	result, err := t.exercise.try(ctx, l, &t.known, i == 0, step)
	if err != nil { // it may hang, and this ends it
		cancel(err)
	}
	return result, l.Candidate, err
}

// show reports that so many candidates are done, and a share of the next.
func (t *layoutTrial) show(step string, done int, share float64) {
	t.report.Step = step
	t.report.Share = min(1, (float64(done)+share)/(float64(len(t.candidates))+0.25))
	t.progress(t.report)
}

// end completes the report with the layout that the model has now.
func (t *layoutTrial) end(err error) trial.LayoutReport {
	r := &t.report
	r.Step, r.Share = "", 1
	kept := 0
	if loaded := t.runner.Serving(runner.GenerateSpec(t.model)); loaded != nil {
		kept = max(0, slices.IndexFunc(t.candidates, func(c runner.Candidate) bool { return c.Kind == loaded.Kind() }))
	}
	r.Layouts[kept].Kept = true
	was, now := r.Layouts[0], r.Layouts[kept]
	switch {
	case errors.Is(err, context.Canceled):
		r.Interrupted, r.Outcome = true, "It was interrupted. The model keeps its layout."
	case err != nil:
		r.Interrupted, r.Outcome = true, fmt.Sprintf("It ended early: %v. The model keeps its layout.", err)
	case len(r.Layouts) == 1 && t.leftOut == 0:
		r.Outcome = "The model has no other layout that could be faster on these machines."
	case kept == 0:
		r.Outcome = "The model keeps its layout: no other gains a tenth."
	default:
		r.Outcome = fmt.Sprintf("The model now runs as %s: a turn takes %.1f s instead of %.1f s.", now.Layout, now.TurnSeconds, was.TurnSeconds)
	}
	if t.leftOut > 0 && err == nil {
		r.Outcome += fmt.Sprintf(" Of its %d layouts, %d did not fit into the time limit.", len(r.Layouts)+t.leftOut, t.leftOut)
	}
	if kept != 0 {
		t.expire(t.model)
	}
	t.env.Log.Info("a trial of layouts has ended", "model", t.model.Name, "outcome", r.Outcome)
	return *r
}

// expire has a model measured again, since its figures are those of another layout.
func (b *Bench) expire(m models.Model) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if f, ok := b.figures[b.keyLocked(m)]; ok {
		f.At = time.Time{}
		f.Faster = nil
		b.figures[b.keyLocked(m)] = f
	}
}
