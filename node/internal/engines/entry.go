package engines

import (
	"tandem/node/engine"
	"tandem/node/engine/stock"
	"tandem/node/engine/worker"
)

// A worker takes over here, before main, so that every program which contains a node can be
// its own worker, tests included. The driver must therefore not call back into Go from a
// thread that C created: the runtime holds such calls until initialization is complete.
func init() {
	worker.Main(func(args []string) (engine.Driver, error) { return stock.Open(args[0], args[1]) })
}
