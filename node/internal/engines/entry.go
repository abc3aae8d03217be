package engines

import (
	"encoding/json"

	"tandem/node/engine"
	"tandem/node/engine/stock"
	"tandem/node/engine/worker"
)

// A worker takes over here, before main, so that every program which contains a node can be
// its own worker, tests included. The driver must therefore not call back into Go from a
// thread that C created: the runtime holds such calls until initialization is complete.
func init() {
	worker.Main(openInWorker)
}

// openInWorker takes the arguments of openDriver. A node of release 0.4.0 whose program was replaced
// passes no options.
func openInWorker(args []string) (engine.Driver, error) {
	var options stock.Options
	if len(args) > 2 {
		if err := json.Unmarshal([]byte(args[2]), &options); err != nil {
			return nil, err
		}
	}
	return stock.OpenWith(args[0], args[1], options)
}
