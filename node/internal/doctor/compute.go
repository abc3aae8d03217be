package doctor

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"
	"golang.org/x/sys/cpu"

	"tandem/internal/platform"
	"tandem/node/engine"
	"tandem/node/internal/layout"
	"tandem/node/internal/library"
	"tandem/node/internal/runner"
	"tandem/node/internal/secrets"
	"tandem/node/models"
	"tandem/node/models/builtin"
)

// computing tells with what this machine computes.
func (d *doctor) computing() {
	threads := d.Config.Threads
	if threads == 0 {
		threads = d.driver.DefaultThreads()
	}
	if threads > runtime.NumCPU() {
		d.warn("CPU", "leave --threads at 0", "--threads %d, but there are %d CPUs: the threads wait for each other", threads, runtime.NumCPU())
	} else {
		d.ok("CPU", "%d threads on %d CPUs", threads, runtime.NumCPU())
	}
	if runtime.GOARCH == "amd64" {
		d.vectors(cpu.X86.HasAVX2, buildFlags(d.driver))
	}
	d.gpus()
}

// buildFlags is what the C compiler was told, "" if the program does not say.
func buildFlags(driver engine.Driver) string {
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, s := range info.Settings {
			if s.Key == "CGO_CFLAGS" {
				return s.Value
			}
		}
	}
	if driver.UsesAVX2() { // -trimpath omits the flags
		return "-mavx2"
	}
	return ""
}

// vectors tells whether CPU and program both have AVX2.
func (d *doctor) vectors(have bool, flags string) {
	const name = "AVX2"
	arch := ""
	built := false
	for flag := range strings.FieldsSeq(flags) {
		if a, ok := strings.CutPrefix(flag, "-march="); ok {
			arch, built = flag, slices.Contains([]string{"native", "x86-64-v3", "x86-64-v4", "haswell", "skylake", "znver1", "znver2", "znver3", "znver4", "znver5"}, a)
		}
		if flag == "-mavx2" {
			arch, built = flag, true
		}
	}
	switch {
	case !have:
		d.warn(name, "put large models on another machine", "not supported by this CPU: inference is several times slower")
	case arch == "":
		d.warn(name, "build it with `make build`", "supported by this CPU, but the binary records no build flags for it: inference may be several times slower")
	case !built:
		d.warn(name, "build it with `make build`, or ARCH=x86-64-v3 for several machines", "supported by this CPU, but the binary was built with %s, which may omit it: inference may be several times slower", arch)
	default:
		d.ok(name, "supported by this CPU and enabled in the binary (%s)", arch)
	}
}

// gpus tells which GPU libraries and devices there are.
func (d *doctor) gpus() {
	const name = "GPU"
	dir := runner.BackendsDir(d.Config)
	libraries := runner.BackendLibraries(dir)
	runner.LoadGPUBackends(d.driver, d.Config.Backends)
	var devices []string
	all, excluded := d.engine()
	for _, dev := range all {
		if dev.Kind != "cpu" {
			devices = append(devices, dev.Description+", "+humanize.IBytes(uint64(dev.FreeBytes))+" free")
		}
	}
	warnings := runner.ExclusionWarnings(excluded)
	if len(warnings) == 0 {
		warnings = runner.UnusedGPUs(d.Config, os.DirFS("/"), all)
	}
	if d.Running != nil { // it may have other flags, and knows where its models run
		warnings = slices.DeleteFunc(slices.Clone(d.Running.Warnings), func(w runner.Warning) bool { return w.Code == secrets.WarningCode })
	}
	switch {
	case len(warnings) > 0:
		for _, w := range warnings {
			check := name
			if w.Code == runner.EngineWarning {
				check = "engine"
			}
			d.warn(check, w.Remedy, "%s", w.Message)
		}
	case len(devices) > 0:
		d.ok(name, "%s", strings.Join(devices, "; "))
	case len(libraries) > 0:
		d.warn(name, "check with `nvidia-smi` or `vulkaninfo` that the driver is installed and matches the library", "%s is in %s, and no device was found with it", strings.Join(libraries, ", "), dir)
	case d.Config.Backends != "":
		d.warn(name, "put the ggml libraries of a GPU into it, or leave --backends out", "there is no GPU library in %s", dir)
	default:
		d.ok(name, "no GPU library in %s: models run on the CPU", dir)
	}
}

// openStore reads the models of this machine, or reports why not and returns nil. standby takes
// the links that loading a split model needs; it may be "".
func (d *doctor) openStore(standby string) *models.Store {
	c := library.StoreConfig(d.Config, nil)
	c.ReadOnly = true
	c.Standby = standby
	c.Builtin = nil
	store, err := models.Open(c)
	if err != nil {
		d.wrong("models", "choose another directory with --models-dir", "%v", err)
	}
	return store
}

// modelsDir tells whether models can be stored.
func (d *doctor) modelsDir(store *models.Store) {
	const name = "models directory"
	dir := library.ModelsDir(d.Config)
	if problem := store.Problem(); problem != nil {
		d.warn(name, "", "%s", strings.TrimPrefix(problem.Detail(), "the "+name+" "))
		return
	}
	if _, err := os.Stat(dir); err != nil {
		return // it is created with the data directory
	}
	if err := platform.MayCreateIn(dir); err != nil {
		d.wrong(name, "make it writable for this user, or choose another directory with --models-dir", "%s cannot be written to: %v", dir, err)
		return
	}
	free, _, err := platform.Space(dir)
	switch {
	case err != nil || d.Config.ModelsDir == "": // the check of the disk covers it
	case free < lowSpace:
		d.warn(name, "free disk space, or choose another directory with --models-dir", "%s are free in %s: models do not fit", humanize.IBytes(uint64(free)), dir)
	default:
		d.ok(name, "%s is writable, and %s are free", dir, humanize.IBytes(uint64(free)))
	}
}

// models tells which models are here, whether the default one can be used, and whether
// it fits into memory.
func (d *doctor) models(ctx context.Context) {
	const name = "models"
	store := d.openStore("")
	if store == nil {
		return
	}
	d.modelsDir(store)
	list, err := store.List(ctx)
	if err != nil {
		d.wrong(name, "", "%v", err)
		return
	}
	d.ok(name, "%d on this machine, plus the built-in model", len(list))
	if d.Running != nil {
		for _, m := range d.Running.Models {
			d.ok("memory", "%s is loaded and takes %s", m.Name, humanize.IBytes(uint64(m.MemoryBytes)))
			if m.Layout != "" {
				d.ok("layout", "%s: %s; requests may have up to %d tokens", m.Name, m.Layout, m.ContextLimit)
			}
			d.longest(m.Name, m.Context, int64(m.Context)*int64(m.Rates.KVBytes), d.Running.KV.RAM.Budget, d.Running.KV.Disk.Budget)
		}
		return // the node that runs has made its choice
	}
	d.defaultModel(ctx, store)
}

// defaultModel examines the model that the node serves first.
func (d *doctor) defaultModel(ctx context.Context, store *models.Store) {
	const name = "default model"
	preview := runner.NewPreview(ctx, d.Config, d.driver, store)
	ref := ""
	if len(d.Config.Models) > 0 {
		ref = d.Config.Models[0]
	}
	var m models.Model
	var err error
	switch {
	case ref != "" && library.IsPath(ref):
		m, err = store.FromPath(ctx, ref, preview.Fits)
	case ref == builtin.Name:
		d.ok(name, "%s, which is built in", ref)
		return
	case ref != "":
		if m, err = store.Resolve(ref); errors.Is(err, models.ErrNotFound) {
			d.ok(name, "%s is not here yet: it is pulled at startup, which needs the network", ref)
			return
		}
	default:
		var ok bool
		if m, ok = store.Default(ctx, preview.Fits); !ok {
			d.ok(name, "no suitable local model: %s is pulled at startup; offline, the small built-in model is served", library.DefaultRef)
			return
		}
	}
	if err == nil {
		_, _, err = store.Inspect(m.Name)
	}
	if err != nil {
		d.wrong(name, "name another with --model, or get it again with `tandem pull`", "%v", err)
		return
	}
	d.ok(name, "%s is valid (%s, %s)", m.Name, m.Info.Architecture, humanize.IBytes(uint64(m.Size)))
	d.memory(preview, m)
}

// memory compares what a model takes with what there is.
func (d *doctor) memory(preview runner.Preview, m models.Model) {
	const name = "memory"
	r := preview.LayoutRequest(m)
	l, err := engine.PlanLayout(r)
	if err != nil {
		d.wrong(name, "", "%v", err)
		return
	}
	size := func(n int64) string { return humanize.IBytes(uint64(n)) }
	for _, w := range runner.LayoutWarnings(m.Name, l) {
		d.warn("GPU layers", w.Remedy, "%s", w.Message)
	}
	if l.Offload.Layers > 0 {
		d.ok("GPU layers", "%s", l.Offload.Reason)
	}
	d.ok("layout", "%s; requests may have up to %d tokens; --kv-ram %s, --kv-disk %s", l, max(l.Shape.Context, engine.ContextLimit(r)), size(preview.KVRAM), size(preview.KVDisk))
	if need := l.Memory.Total(); need+preview.KVRAM > r.Host {
		d.warn(name, "choose a smaller --kv-ram, --ctx or --parallel", "%s needs %s and the prefix cache may take %s, but %s is available", m.Name, size(need), size(preview.KVRAM), size(r.Host))
	} else {
		d.ok(name, "%s needs %s of %s", m.Name, size(need), size(r.Host))
	}
	d.longest(m.Name, l.Shape.Context, layout.PrefixBytes(r.Geometry, l.Shape), preview.KVRAM, preview.KVDisk)
}

// longest warns if the KV of a full context, so many tokens and bytes, fits neither tier of
// the prefix cache. The disk tier keeps up to a quarter of its budget free.
func (d *doctor) longest(model string, tokens int, bytes, ram, disk int64) {
	needed := bytes / 3 * 4
	if ram == 0 || bytes <= ram || needed <= disk {
		return
	}
	d.warn("kept KV", fmt.Sprintf("set --kv-disk %dGiB or more", (needed+1<<30-1)>>30),
		"a prompt of %d tokens, a full context of %s, has %s of KV, but --kv-disk is %s and --kv-ram is %s: only its beginning is cached, and the rest is recomputed",
		tokens, model, humanize.IBytes(uint64(bytes)), humanize.IBytes(uint64(disk)), humanize.IBytes(uint64(ram)))
}
