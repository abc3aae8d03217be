package node

import (
	"context"

	"tandem/node/engine"
	"tandem/node/internal/engines"
)

// ProbeEngine starts the stock engine in a directory once and returns its devices. It fails
// on a missing library or another ABI.
func ProbeEngine(ctx context.Context, dir string) ([]engine.Device, error) {
	return engines.Probe(ctx, dir)
}

// SelfTestResult is the outcome of SelfTestEngine on one device.
type SelfTestResult = engines.Result

// SelfTestEngine runs the built-in model on the stock engine in a directory. The first result is
// the CPU's. If that passes, each GPU follows: it must agree with the CPU and restore KV.
func SelfTestEngine(ctx context.Context, dir string) ([]SelfTestResult, error) {
	return engines.SelfTest(ctx, dir, driverOf(Config{}))
}

// DriverRemedy is the advice for a GPU that fails the self-test.
const DriverRemedy = engines.DriverRemedy

// ErrInconclusive marks a SelfTestResult that says nothing about its device, such as one without free memory.
var ErrInconclusive = engines.ErrInconclusive
