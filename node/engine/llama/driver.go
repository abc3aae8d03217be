package llama

import (
	"context"

	"tandem/node/engine"
)

// Driver is the llama.cpp that is compiled into the program.
func Driver() engine.Driver { return driver{} }

type driver struct{}

// ID names the commit of llama.cpp that go.mod pins, and the version of our row layout.
func (driver) ID() string { return "llama.cpp ec98e2002, rows 1" }

func (driver) Load(ctx context.Context, o engine.LoadOptions) (engine.Backend, error) {
	return Load(ctx, Options(o))
}

func (driver) OpenReader(path string) (engine.VocabReader, error) {
	r, err := OpenReader(path)
	if err != nil {
		return nil, err
	}
	return r, nil
}

func (driver) LoadLibraries(dir string) { LoadBackends(dir) }
func (driver) Devices() []engine.Device { return Devices() }
func (driver) DefaultThreads() int      { return DefaultThreads() }
func (driver) UsesAVX2() bool           { return UsesAVX2() }

func (driver) Bare(ctx context.Context, o engine.LoadOptions, sequences, prompt, generate int) (prefill, decode float64, err error) {
	r, err := Bare(ctx, Options(o), BareWork{Prompt: prompt, Generate: generate, Sequences: sequences})
	return r.Prefill, r.Decode, err
}
