package runner

import (
	"slices"

	"tandem/node/engine"
	"tandem/node/internal/engines"
	"tandem/node/internal/layout"
	"tandem/node/internal/proc"
	"tandem/node/models"
)

// Drivers tells which engine and devices this node has for a model.
type Drivers struct {
	env   *proc.Env
	store *models.Store
}

// EngineFor is engines.Selector.For. It also refuses a model that is tied to a GPU which the engine lacks.
func (d *Drivers) EngineFor(m models.Model) (*engines.Engine, error) {
	e, err := d.env.Engines().For(m.Info, m.Projector != "")
	if err == nil {
		_, err = d.resolveTie(d.tiedName(m), e)
	}
	return e, err
}

// gpuBudget is the GPU memory for all models. On the stock engine, each is charged for its own context.
func (d *Drivers) gpuBudget() int64 {
	e := d.env.Engines().Default()
	budget := engine.GPUCapacity(e.Devices())
	for _, gpu := range layout.UsableGPUs(e.Devices()) {
		if e.Stock() && gpu.Kind == "gpu" && gpu.TotalBytes > 0 {
			budget += layout.ContextBytes
		}
	}
	return budget
}

// DriverFor returns the driver that loads a model.
func (d *Drivers) DriverFor(m models.Model) (engine.Driver, error) {
	e, err := d.EngineFor(m)
	if err != nil {
		return nil, err
	}
	return e.Driver, nil
}

// Supports reports whether this node has an engine for a model.
func (d *Drivers) Supports(m models.Model) bool {
	_, err := d.EngineFor(m)
	return err == nil
}

// DevicesFor is Devices of a model's engine.
func (d *Drivers) DevicesFor(m models.Model) []engine.Device {
	e, _ := d.EngineFor(m)
	return e.Devices()
}

// QueryDevicesFor is QueryDevices of a model's engine.
func (d *Drivers) QueryDevicesFor(m models.Model) []engine.Device {
	e, _ := d.EngineFor(m)
	return e.Driver.Devices()
}

// Vision reports whether this node loads a model with its projector.
func (d *Drivers) Vision(m models.Model) bool { return slices.Contains(d.Capabilities(m), CapVision) }

// Capabilities are those of a model on this node.
func (d *Drivers) Capabilities(m models.Model) []string {
	switch e, _ := d.EngineFor(m); {
	case !e.Stock():
		return nil
	case m.Projector != "":
		return []string{CapStock, CapVision}
	}
	return []string{CapStock}
}

// Devices are the compute devices of this machine, as if empty. Callers must not modify them.
func (d *Drivers) Devices() []engine.Device {
	return d.env.Engines().Default().Devices()
}

// QueryDevices asks the drivers for free memory, which is too slow for the request path.
func (d *Drivers) QueryDevices() []engine.Device {
	return d.env.Engines().Default().Driver.Devices()
}

// SeveralGPUs are the dedicated GPUs among Devices, or nil if there are fewer than two.
func (d *Drivers) SeveralGPUs() []engine.Device {
	gpus := slices.DeleteFunc(slices.Clone(d.Devices()), func(d engine.Device) bool { return d.Kind != "gpu" })
	if len(gpus) < 2 {
		return nil
	}
	return gpus
}
