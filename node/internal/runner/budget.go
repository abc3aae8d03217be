package runner

import (
	"cmp"
	"context"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"tandem/internal/capacity"
	"tandem/internal/platform"
	"tandem/node/engine"
	"tandem/node/internal/config"
	"tandem/node/internal/datadir"
	"tandem/node/internal/engines"
	"tandem/node/internal/layout"
	"tandem/node/internal/proc"
	"tandem/node/models"
)

// Bounds of the automatic disk budget, in bytes. The base value is the fixed default.
const (
	diskBudgetMin, diskBudgetBase, diskBudgetMax int64 = 1 << 30, 10 << 30, 256 << 30

	// typicalContextBytes is the KV of 32k tokens of a 32B model. The disk budget is a limit,
	// not an allocation, so it allows for such a model being pulled later.
	typicalContextBytes int64 = 8 << 30

	diskContexts        = 16      // full contexts that the disk tier should hold
	diskHeadroom  int64 = 2 << 30 // covers what the disk tier keeps free within its budget
	diskTierLimit int64 = 1 << 40 // the largest budget that the disk tier accepts
)

// autoDiskBudget aims at diskContexts full contexts, within a quarter of the disk space that
// the cache could take, or half to hold two contexts. It never evicts what is stored; previous
// is the budget under which that was written, or 0 if unknown.
func autoDiskBudget(contextBytes, free, stored, previous int64) int64 {
	contextBytes = min(contextBytes, diskBudgetMax/2)
	quarter := free/4 + stored/4
	budget := min(diskContexts*max(contextBytes, typicalContextBytes), diskBudgetMax, quarter)
	budget = max(budget, 2*min(contextBytes, quarter))
	budget = max(budget/diskBudgetMin, 1) * diskBudgetMin
	if stored == 0 {
		return budget
	}
	if previous < stored {
		previous = max(diskBudgetBase, stored+diskHeadroom)
	}
	return min(max(budget, previous), diskTierLimit)
}

// resolveBudgets replaces automatic KVRAM and KVDisk by numbers. It writes nothing.
func (rn *Runner) resolveBudgets(ctx context.Context) {
	c := &rn.env.Config
	if !c.Auto.KVRAM && !c.Auto.KVDisk {
		return
	}
	contextBytes, spare := int64(0), rn.Layouts.hostMemory()
	var usualBytes int64
	if m, ok := rn.localDefault(ctx); ok {
		r := rn.Layouts.requestAlone(m, GenerateSpec(m))
		if l, err := engine.PlanLayout(r); err == nil {
			contextBytes, spare = layout.PrefixBytes(r.Geometry, l.Shape), spare-l.Memory.Total()
			l.Shape.Context = min(l.Shape.Context, cmp.Or(r.Shape.Context, capacity.ContextTarget))
			usualBytes = layout.PrefixBytes(r.Geometry, l.Shape)
		}
	}
	if c.Auto.KVRAM {
		c.KVRAM = layout.CacheRAM(usualBytes, spare)
		rn.env.KVRAMMax = rn.ramTierMax()
	}
	if c.Auto.KVDisk {
		text, _ := os.ReadFile(filepath.Join(c.DataDir, datadir.DiskBudgetFile))
		previous, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64)
		if err != nil {
			previous = 0
		}
		c.KVDisk = autoDiskBudget(contextBytes, rn.freeDisk(), datadir.Size(filepath.Join(c.DataDir, "kv", "disk")+string(filepath.Separator)), previous)
	}
}

// recordDiskBudget saves the budget for the next start. If that fails, the next start derives
// it from the size of the cache.
func (rn *Runner) recordDiskBudget() {
	file := filepath.Join(rn.env.Config.DataDir, datadir.DiskBudgetFile)
	if rn.cache == nil || rn.env.Config.KVDisk == 0 || datadir.WriteFile(file, []byte(strconv.FormatInt(rn.env.Config.KVDisk, 10)+"\n")) != nil {
		os.Remove(file)
	}
}

// freeDisk is the free space for the disk tier. If unknown, it is enough for the base budget.
func (rn *Runner) freeDisk() int64 {
	dir := datadir.NearestExisting(filepath.Join(rn.env.Config.DataDir, "kv", "disk"))
	free, _, err := platform.Space(dir)
	if rn.env.Config.FreeDisk != nil {
		free, err = rn.env.Config.FreeDisk(dir)
	}
	if err != nil {
		return 4 * diskBudgetBase
	}
	return free
}

// localDefault is the default model, if it is already on this machine.
func (rn *Runner) localDefault(ctx context.Context) (models.Model, bool) {
	if len(rn.env.Config.Models) == 0 {
		return rn.store.Default(ctx, rn.Layouts.Fits)
	}
	ref := rn.env.Config.Models[0]
	if models.IsPath(ref) {
		m, err := rn.store.FromPath(ctx, ref, rn.Layouts.Fits)
		return m, err == nil
	}
	m, err := rn.store.Pulled(ref)
	if err != nil {
		m, err = rn.store.Resolve(ref)
	}
	return m, err == nil
}

// Preview predicts the choices of a node that is not running. It loads and writes nothing.
type Preview struct {
	KVRAM, KVDisk int64 // prefix cache budgets, in bytes
	runner        *Runner
}

// NewPreview resolves the automatic budgets of a configuration.
func NewPreview(ctx context.Context, c config.Config, driver engine.Driver, store *models.Store) Preview {
	env := &proc.Env{Config: c, Driver: driver}
	rn := newRunner(env, store)
	rn.resolveBudgets(ctx)
	return Preview{KVRAM: env.Config.KVRAM, KVDisk: env.Config.KVDisk, runner: rn}
}

// Fits reports whether a model could be loaded at all.
func (p Preview) Fits(m models.Model) bool { return p.runner.Layouts.Fits(m) }

// LayoutRequest describes a model and the memory that is free now.
func (p Preview) LayoutRequest(m models.Model) engine.LayoutRequest {
	r := p.runner.Layouts.layoutRequest(m, GenerateSpec(m))
	r.Host, r.Devices = p.runner.Layouts.hostMemory(), p.runner.Drivers.QueryDevicesFor(m)
	return r
}

// Engines is the selector behind all predictions.
func (p Preview) Engines() *engines.Selector { return p.runner.env.Engines() }

// Plan is how a node would load a model now.
type Plan struct {
	Engine  *engines.Engine
	Layout  engine.Layout
	Memory  engine.Memory // as the pool counts it
	Options engine.LoadOptions
}

// Plan lays a model out in the memory that is free now.
func (p Preview) Plan(m models.Model) (Plan, error) {
	e, err := p.runner.Drivers.EngineFor(m)
	if err != nil {
		return Plan{}, err
	}
	spec := GenerateSpec(m)
	l, err := engine.PlanLayout(p.LayoutRequest(m))
	o := withLayout(p.runner.Layouts.engineOptions(m, spec), l)
	if p.runner.Drivers.Vision(m) {
		o.Projector = m.Projector
	}
	return Plan{e, l, charged(l, spec), o}, err
}
