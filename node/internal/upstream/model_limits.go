package upstream

import (
	"tandem/node/internal/contract"
	"tandem/node/internal/upstream/client"
)

// Limits returns those of each upstream replica of the route's model, and whether tandem's own
// engines serve it too. It calls no server.
func (rt *Route) Limits() (replicas []contract.Limits, native bool) {
	for _, o := range rt.offers {
		limits := contract.Limits{Context: o.model.ContextLength, Lacks: o.model.Lacks}
		if client.Kind(o.Kind) == client.Ollama { // its context is a guess until a load, and num_ctx can raise it
			limits.Context = 0
		}
		replicas = append(replicas, limits)
	}
	return replicas, rt.native != nil
}
