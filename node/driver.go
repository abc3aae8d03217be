package node

import (
	"context"

	"tandem/node/engine"
	"tandem/node/engine/llama"
)

// driverOf is the engine driver of a configuration: the embedded llama.cpp, except for what
// LoadBackend, LoadExperts, OpenReader and Devices replace.
func driverOf(c Config) engine.Driver { return hookedDriver{llama.Driver(), &c} }

type hookedDriver struct {
	engine.Driver
	hooks *Config
}

func (d hookedDriver) Load(ctx context.Context, o engine.LoadOptions) (engine.Backend, error) {
	if d.hooks.LoadBackend != nil {
		return d.hooks.LoadBackend(ctx, llama.Options(o))
	}
	return d.Driver.Load(ctx, o)
}

func (d hookedDriver) OpenReader(path string) (engine.VocabReader, error) {
	if d.hooks.OpenReader != nil {
		return d.hooks.OpenReader(path)
	}
	return d.Driver.OpenReader(path)
}

// LoadExperts implements engine.ExpertDriver.
func (d hookedDriver) LoadExperts(path string, threads int) (engine.Experts, error) {
	if d.hooks.LoadExperts != nil {
		return d.hooks.LoadExperts(path)
	}
	return d.Driver.(engine.ExpertDriver).LoadExperts(path, threads)
}

func (d hookedDriver) Devices() []engine.Device {
	if d.hooks.Devices != nil {
		return d.hooks.Devices()
	}
	return d.Driver.Devices()
}
