package stagetest

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"tandem/node/engine"
	"tandem/node/models"
	"tandem/node/models/gguf"
	"tandem/node/models/gguf/gguftest"
	"tandem/node/models/slice"
)

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// fixture is one model, with the options that it and its stages are loaded with.
type fixture struct {
	testing.TB
	driver    engine.Driver
	options   engine.LoadOptions
	store     *models.Store
	want      models.PeerModel
	split     *slice.Model
	noRestore bool // the driver cannot export rows
}

// graphDriver marks a driver whose stages are to be cut from the graph.
type graphDriver struct{ engine.Driver }

// FromGraph makes the tests of this package cut the graph of the whole model, with sparse slices.
func FromGraph(d engine.Driver) engine.Driver { return graphDriver{d} }

func writeShards(t testing.TB, shards ...*gguf.Writer) string {
	prefix := filepath.Join(t.TempDir(), "model")
	for i, data := range gguftest.Files(shards...) {
		check(t, os.WriteFile(gguf.ShardName(prefix, i, len(shards)), data, 0o600))
	}
	return gguf.ShardName(prefix, 0, len(shards))
}

func newFixture(t testing.TB, driver engine.Driver, path string) *fixture {
	store, err := models.Open(models.Config{Dir: t.TempDir()})
	check(t, err)
	t.Cleanup(func() { store.Close() })
	m, err := store.AddPath(path)
	check(t, err)
	f := &fixture{TB: t, driver: driver, store: store}
	f.use(m.Name)
	return f
}

func trained(t testing.TB, driver engine.Driver) *fixture {
	path := os.Getenv("TANDEM_TEST_MODEL")
	if path == "" {
		t.Skip("TANDEM_TEST_MODEL names no GGUF file")
	}
	return newFixture(t, driver, path)
}

func (f *fixture) use(name string) {
	_, err := f.store.Digest(f.Context(), name)
	check(f, err)
	m, header, err := f.store.Inspect(name)
	check(f, err)
	if _, sparse := f.driver.(graphDriver); sparse {
		f.split, err = slice.DescribeSparse(header)
	} else {
		f.split, err = slice.Describe(header)
	}
	check(f, err)
	f.want = models.PeerModel{Name: m.Name, Digest: m.Digest, Size: m.Size, Kind: models.KindChat, Definition: new(m.Definition())}
	f.options = withFiles(engine.LoadOptions{Context: 256, Sequences: sequences, Batch: 32, MicroBatch: 16, Threads: 1}, m.Path, m.Adapters())
}

func withFiles(o engine.LoadOptions, path string, adapters []string) engine.LoadOptions {
	o.Path, o.Adapters = path, nil
	for _, path := range adapters {
		o.Adapters = append(o.Adapters, engine.Adapter{Path: path})
	}
	return o
}

func (f *fixture) stageOptions(from, to int) engine.LoadOptions {
	stage, err := f.store.SlicePart(f.Context(), f.want, nil, slice.Part{From: from, To: to, Sparse: f.split.Sparse}, nil)
	check(f, err)
	o := withFiles(f.options, stage.Path, stage.Adapters)
	o.Stage = engine.StageOptions{Input: from > 0, Output: to < stage.Layers}
	if stage.Sparse && o.Stage != (engine.StageOptions{}) {
		o.Stage.From = from
		o.Stage.To = to
	}
	return o
}

// chain is a whole model, or its stages in order.
type chain []engine.Backend

func (f *fixture) load(o engine.LoadOptions) engine.Backend {
	b, err := f.driver.Load(f.Context(), o)
	check(f, err)
	f.Cleanup(b.Close)
	return b
}

func (f *fixture) whole() chain { return chain{f.load(f.options)} }

func (f *fixture) stages(cuts ...int) (c chain) {
	from := 0
	for _, to := range append(cuts, f.split.Layers) {
		c, from = append(c, f.load(f.stageOptions(from, to))), to
	}
	return c
}

func outputWidth(b engine.Backend) int {
	info := b.Info()
	_, width := info.StageWidths()
	return width
}

func (c chain) decode(b *engine.Batch) error {
	if len(c) == 1 {
		return c[0].Decode(b)
	}
	var in []float32
	for i, stage := range c {
		var out []float32
		if i < len(c)-1 {
			out = make([]float32, b.Len()*outputWidth(stage))
		}
		if err := stage.(engine.StageBackend).DecodeStage(b, in, out); err != nil {
			return fmt.Errorf("stage %d: %w", i, err)
		}
		in = out
	}
	return nil
}
