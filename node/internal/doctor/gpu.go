package doctor

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"

	"tandem/internal/platform"
	"tandem/node/engine"
	"tandem/node/engine/install"
	"tandem/node/internal/engines"
	"tandem/node/internal/layout"
	"tandem/node/internal/library"
	"tandem/node/internal/runner"
	"tandem/node/models"
	"tandem/node/models/builtin"
)

// gpuReport is `doctor --gpu`: the self-test, and then the same and a measurement with a model.
// It is meant to be published, so it reads no secret and names no machine, address or user.
func (d *doctor) gpuReport(ctx context.Context) {
	d.hidePaths()
	d.system(ctx)
	standby, err := os.MkdirTemp("", "tandem-doctor-")
	if err != nil {
		d.wrong("models", "make the temporary directory writable", "%v", err)
		return
	}
	defer os.RemoveAll(standby)
	store := d.openStore(standby)
	if store == nil {
		return
	}
	runner.LoadGPUBackends(d.driver, d.Config.Backends)
	preview := runner.NewPreview(ctx, d.Config, d.driver, store)
	if !d.selfTest(ctx, preview.Engines()) {
		return
	}
	ref := d.Model
	if ref == "" && len(d.Config.Models) > 0 {
		ref = d.Config.Models[0]
	}
	var m models.Model
	switch {
	case ref == "" || ref == builtin.Name:
		d.ok("model", "name a model to test it and to measure its speed and memory: tandem doctor --gpu MODEL")
		return
	case library.IsPath(ref):
		m, err = store.AddPath(ref)
	default:
		m, err = store.Resolve(ref)
	}
	if err != nil {
		d.wrong("model", "name a GGUF file, or a model that `tandem list` shows on this machine", "%v", err)
		return
	}
	d.testModel(ctx, preview, m)
}

// hidePaths replaces the directories that may contain a user's name in all checks.
func (d *doctor) hidePaths() {
	home, _ := os.UserHomeDir()
	dirs := [][2]string{{d.Config.ModelsDir, "MODELS"}, {d.Config.DataDir, "DATA"}, {d.Config.Backends, "BACKENDS"}, {home, "~"}}
	if dir := engines.StockDir(d.Config); dir == d.Config.Engine {
		dirs = append(dirs, [2]string{dir, "ENGINE"})
	}
	for _, ref := range append([]string{d.Model}, d.Config.Models...) {
		if library.IsPath(ref) {
			dirs = append(dirs, [2]string{filepath.Dir(ref), "MODELS"})
		}
	}
	var forms [][2]string
	for _, dir := range dirs {
		absolute, _ := filepath.Abs(dir[0])
		resolved, _ := filepath.EvalSymlinks(absolute)
		for _, form := range []string{absolute, resolved} {
			if dir[0] != "" && len(form) > 1 {
				forms = append(forms, [2]string{form, dir[1]})
			}
		}
	}
	slices.SortStableFunc(forms, func(a, b [2]string) int { return len(b[0]) - len(a[0]) })
	var pairs []string
	for _, form := range forms {
		pairs = append(pairs, form[:]...)
	}
	hide, each := strings.NewReplacer(pairs...), d.Each
	d.Each = func(c Check) {
		c.Found, c.Remedy = hide.Replace(c.Found), hide.Replace(c.Remedy)
		each(c)
	}
}

// system lists the versions that a bug report needs.
func (d *doctor) system(ctx context.Context) {
	machine := install.Inspect(ctx)
	facts := []string{"tandem " + d.version, platform.Name}
	if kernel := platform.KernelVersion(); kernel != "" {
		facts = append(facts, "kernel "+kernel)
	}
	if machine.Glibc != "" {
		facts = append(facts, "glibc "+machine.Glibc)
	}
	if machine.Driver != "" {
		facts = append(facts, "NVIDIA driver "+machine.Driver)
	}
	for _, card := range machine.Cards {
		facts = append(facts, card.Name+" (compute capability "+card.Capability+")")
	}
	d.ok("system", "%s", strings.Join(facts, ", "))
	best := machine.Backends(os.DirFS("/"), platform.Name)[0]
	if err := machine.Check(platform.Name, best); err != nil {
		d.warn("system", "", "`tandem engine install` cannot use %s: %v", best, err)
	}
	if d.Running != nil && len(d.Running.Models) > 0 {
		d.warn("node", "stop it for exact figures", "the running node has %d loaded model(s), whose memory is not available to this test", len(d.Running.Models))
	}
}

func sizeOf(bytes int64) string { return humanize.IBytes(uint64(max(bytes, 0))) }

// selfTest tests the stock engine, or else the embedded one, and reports whether it can compute.
func (d *doctor) selfTest(ctx context.Context, selector *engines.Selector) bool {
	const name = "self-test"
	e, err := selector.Stock()
	switch {
	case err != nil:
		d.wrong("engine", "run `tandem engine install`, or use --engine embedded", "%v", err)
		return false
	case e == nil:
		e = selector.Default()
	}
	d.ok("engine", "%s", strings.TrimSuffix(e.Name+" in "+e.Dir, " in "))
	for _, device := range e.RecentDevices() {
		text := fmt.Sprintf("%s (%s), %s, %s of %s free", device.Name, strings.TrimSpace(device.Description), device.Kind, sizeOf(device.FreeBytes), sizeOf(device.TotalBytes))
		if device.ReservedBytes > 0 {
			text += ", " + sizeOf(device.ReservedBytes) + " reserved in the BIOS"
		}
		d.ok("device", "%s", text)
	}
	if len(e.Excluded) == 0 {
		for _, w := range runner.UnusedGPUs(d.Config, os.DirFS("/"), e.Devices()) {
			d.warn("GPU", w.Remedy, "%s", w.Message)
		}
	}
	report := e.SelfTest(ctx)
	for _, r := range report.Results {
		switch c, compared := report.Speeds[r.Device.Description]; {
		case r.Failed() && r.Device.Kind != "cpu", r.Limited():
			d.wrong(name, engines.DriverRemedy, "%v", r)
		case r.Err != nil:
			d.wrong(name, "", "%v", r)
		case compared && !c.Slower():
			d.ok(name, "%v; %v", r, c)
		default:
			d.ok(name, "%v", r)
		}
	}
	for _, x := range selector.Excluded() {
		if x.Failed.IsZero() {
			d.warn("GPU", x.Remedy, "%s", x.Reason)
		}
	}
	return len(report.Results) > 0 && report.Results[0].Err == nil
}

// testModel loads a model as a node would, and compares it with its estimate and with the CPU.
func (d *doctor) testModel(ctx context.Context, preview runner.Preview, m models.Model) {
	const name = "model"
	if m.Info.IsEmbedding {
		d.wrong(name, "name a model that generates text", "%s is an embedding model", m.Name)
		return
	}
	plan, err := preview.Plan(m)
	if err != nil {
		d.wrong(name, "", "%v", err)
		return
	}
	d.ok(name, "%s (%s, %s), engine %s: %v", m.Name, m.Info.Architecture, sizeOf(m.Size), plan.Engine.Name, plan.Layout)
	trace, err := d.measure(ctx, plan)
	switch {
	case err != nil:
		d.wrong(name, "", "%s failed: %v", m.Name, err)
		return
	case trace.Restored:
		d.ok("kept KV", "%s continues in the same way from restored KV", m.Name)
	default:
		d.warn("kept KV", "", "%s runs without the prefix cache on this engine", m.Name)
	}
	if plan.Layout.Offload.Layers == 0 {
		return
	}
	if m.Size > engine.HostCapacity() {
		d.warn("accuracy", "", "not compared with the CPU, because %s does not fit in host memory", m.Name)
		return
	}
	o := plan.Options
	reference, err := recordOnCPU(ctx, plan.Engine.Driver, engine.LoadOptions{Path: o.Path, Adapters: o.Adapters, KVType: o.KVType, Threads: o.Threads, Context: 512})
	if err != nil {
		d.wrong("accuracy", "", "%s failed on the CPU: %v", m.Name, err)
	} else if deviation, err := trace.Compare(reference); err != nil {
		// Only a warning: the tolerance is measured on the built-in model, and deeper ones round more.
		d.warn("accuracy", engines.DriverRemedy, "%s on %s: %v", m.Name, strings.Join(o.GPUs, " and "), err)
	} else {
		d.ok("accuracy", "%s is within %.1f%% of the CPU", m.Name, 100*deviation)
	}
}

func recordOnCPU(ctx context.Context, driver engine.Driver, o engine.LoadOptions) (engines.Trace, error) {
	b, err := driver.Load(ctx, o)
	if err != nil {
		return engines.Trace{}, err
	}
	defer b.Close()
	return engines.Record(b)
}

// measure reports the speed and the memory of a plan, and returns its trace.
func (d *doctor) measure(ctx context.Context, plan runner.Plan) (engines.Trace, error) {
	gpuFree := func() (sum int64) {
		for _, device := range plan.Engine.Driver.Devices() {
			if slices.Contains(plan.Options.GPUs, device.Name) {
				sum += device.FreeBytes
			}
		}
		return sum
	}
	free, resident := gpuFree(), layout.ResidentMemory()
	b, err := plan.Engine.Driver.Load(ctx, plan.Options)
	if err != nil {
		return engines.Trace{}, err
	}
	defer b.Close()
	for _, warning := range b.Info().Warnings {
		d.warn("model", "", "%s", warning)
	}
	speed, err := engines.Measure(ctx, b)
	if err != nil {
		return engines.Trace{}, err
	}
	d.ok("speed", "prefill %.0f tokens/s, decode %.1f tokens/s, for one short sequence", speed.Prefill, speed.Decode)
	host, estimate := layout.ResidentMemory()-resident, plan.Memory
	if plan.Layout.Offload.Layers > 0 {
		gpu := free - gpuFree()
		if plan.Layout.Offload.Shared { // the driver's buffers are not part of a process
			d.compareMemory("unified", estimate.Device+estimate.Total(), max(gpu, host))
			return engines.Record(b)
		}
		d.compareMemory("GPU", estimate.Device, gpu)
	}
	d.compareMemory("host", estimate.Total(), host)
	return engines.Record(b)
}

func (d *doctor) compareMemory(kind string, estimated, measured int64) {
	const margin = 512 << 20 // what layouts leave for a driver
	name, found := kind+" memory", "unknown"
	if measured > 0 {
		found = sizeOf(measured)
	}
	if text := fmt.Sprintf("estimated %s, measured %s", sizeOf(estimated), found); measured > estimated+estimated/10+margin {
		d.warn(name, "if loads fail, lower --ctx or --parallel; please report this", "%s", text)
	} else {
		d.ok(name, "%s", text)
	}
}
