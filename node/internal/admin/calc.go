package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"tandem/node/api"
	"tandem/node/calc"
	"tandem/node/engine"
	"tandem/node/internal/config"
	"tandem/node/internal/contract"
	"tandem/node/internal/fleet"
	"tandem/node/internal/kvcache"
	"tandem/node/internal/kvtransfer"
	"tandem/node/internal/library"
	"tandem/node/internal/proc"
	"tandem/node/internal/rpc"
	"tandem/node/internal/runner"
	"tandem/node/models"
	"tandem/node/models/builtin"
	"tandem/node/models/gguf"
)

// Calculator answers what a model of this node takes: api.Calculator.
type Calculator struct {
	env       *proc.Env
	fleet     *fleet.Fleet
	store     *models.Store
	cache     *kvcache.Cache // nil: no prefix cache
	runner    *runner.Runner
	transfers *kvtransfer.Transfers
}

// NewCalculator returns a Calculator.
func NewCalculator(env *proc.Env, fleet *fleet.Fleet, store *models.Store, cache *kvcache.Cache, runner *runner.Runner,
	transfers *kvtransfer.Transfers) *Calculator {
	return &Calculator{env: env, fleet: fleet, store: store, cache: cache, runner: runner, transfers: transfers}
}

// Calc implements api.Calculator. Settings and measured rates of this node stand in for
// what the query leaves out, and the measured ways from other nodes come after the
// links that are asked for.
func (c *Calculator) Calc(_ context.Context, q api.CalcQuery) (any, error) {
	name := c.runner.Readiness.OrDefault(q.Model)
	if name == "" {
		return nil, contract.BadRequest("model", "model: is missing, and this node has no default model yet; allowed: a name that /v1/models lists")
	}
	m, file, err := c.store.Inspect(name)
	if err != nil {
		return nil, rpc.Refusal(name, err)
	}
	model := calc.FromGGUF(file)
	model.Name = m.Name
	settings := &c.env.Config
	if settings.Auto.Context {
		q.Context = cmp.Or(q.Context, c.runner.Layouts.Offer(m).Context)
	}
	if !settings.Auto.Parallel {
		q.Parallel = cmp.Or(q.Parallel, settings.Parallel)
	}
	q.Context = cmp.Or(q.Context, settings.Context)
	question := calc.Question{KVType: cmp.Or(q.KVType, settings.KVType), Tokens: cmp.Or(q.Tokens, q.Context), Context: q.Context, Sequences: q.Parallel,
		MicroBatch: min(settings.Batch, runner.MicroBatch), CacheRAM: settings.KVRAM, PrefillRate: q.PrefillRate, DecodeRate: q.DecodeRate, Memory: q.Memory, Boxes: q.Boxes}
	if question.PrefillRate == 0 {
		question.PrefillRate = c.measuredPrefill(m.Name)
	}
	if len(question.Memory) == 0 { // else the query is about other machines
		question.Memory, question.Cards = c.ownMemory(m)
	}
	question.Links = calc.Links(q.Gbit)
	question.Links = append(question.Links, c.measuredLinks(calc.MaxLinks-len(question.Links))...)
	r, err := calc.Answer(model, question)
	var field *calc.FieldError
	if errors.As(err, &field) {
		return nil, contract.BadRequest(field.Field, "%s", field.Error())
	}
	if err != nil {
		return nil, contract.BadRequest("kv_type", "kv_type: %s", err.Error())
	}
	return r, nil
}

// ownMemory is this node's RAM for models, if that is known, and the memory of each GPU that a model may use.
func (c *Calculator) ownMemory(m models.Model) (ram, cards []int64) {
	host := c.runner.Pool.Capacity()
	if cards = c.runner.Layouts.Cards(m); len(cards) > 0 {
		host, _ = c.runner.Layouts.Capacity()
	}
	if host > 0 && host <= calc.MaxMemory {
		ram = []int64{host}
	}
	return ram, cards
}

// measuredPrefill is the rate at which prompts of a model were computed here, in
// tokens/s; 0: it was not measured.
func (c *Calculator) measuredPrefill(model string) float64 {
	if c.cache == nil {
		return 0
	}
	for _, m := range c.cache.ModelStats() {
		if each, known := m.SecondsPerToken(); known && m.Name == model && each > 0 {
			return 1 / each
		}
	}
	return 0
}

// measuredLinks are the ways from other nodes whose goodput is known, at most n.
func (c *Calculator) measuredLinks(n int) []calc.Link {
	var out []calc.Link
	for _, l := range c.transfers.Links() {
		if l.Goodput > 0 && len(out) < n {
			out = append(out, calc.Link{Name: "from " + c.fleet.Name(l.From), Goodput: l.Goodput, RTTMs: l.RTTMs, Basis: "measured by this node"})
		}
	}
	return out
}

// MachineMemory is the memory that models on this machine may take, in bytes; 0: it is
// not known.
func MachineMemory() int64 {
	if have := engine.HostCapacity(); have > 0 && have <= calc.MaxMemory {
		return have
	}
	return 0
}

// CalcModel reads what the calculator needs of a model on this machine: of a file, of a
// name in the store, or with "" of the model that a node would serve.
func CalcModel(c config.Config, ref string) (*calc.Model, error) {
	ref, err := library.ResolveDirectory(c, ref)
	if err != nil {
		return nil, err
	}
	if library.IsPath(ref) {
		file, err := gguf.Open(ref)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", ref, err)
		}
		m := calc.FromGGUF(file)
		if m.Name == "" {
			m.Name = library.ModelName(ref)
		}
		return m, nil
	}
	store, err := library.ReadStore(c)
	if err != nil {
		return nil, err
	}
	if ref == "" {
		m, ok := store.Default(context.Background(), func(models.Model) bool { return true })
		if !ok {
			m.Name = builtin.Name
		}
		ref = m.Name
	}
	m, file, err := store.Inspect(ref)
	if errors.Is(err, models.ErrNotFound) {
		return nil, fmt.Errorf("there is no model %s on this machine; run `tandem pull %s`, or name a Hugging Face config.json", ref, ref)
	}
	if err != nil {
		return nil, err
	}
	model := calc.FromGGUF(file)
	model.Name = m.Name
	return model, nil
}
