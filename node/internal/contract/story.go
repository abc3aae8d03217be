package contract

import (
	"fmt"

	"tandem/internal/story"
)

// Parts describes the stages for a request's story; nil for nil.
func (p *Pipeline) Parts() (parts []story.Part) {
	if p == nil {
		return nil
	}
	for _, s := range p.Stages {
		share := story.Layers(s.FirstLayer, s.LastLayer)
		switch p.Mode {
		case "tensor":
			share = fmt.Sprintf("%.0f %% of each layer", 100*s.Share)
		case "experts":
			share = fmt.Sprintf("%.0f %% of the experts", 100*s.Share)
		}
		parts = append(parts, story.Part{Machine: s.Node, Share: share})
	}
	return parts
}

// Apportion sets where the tokens of an attempt's prompt came from. cached is as in Usage.
func (s Savings) Apportion(a *story.Attempt, cached int) {
	a.Cached = cached - s.PeerTokens
	a.Fetched = s.PeerTokens
	a.Remote = s.RemoteTokens
	a.Shared = s.SharedTokens
	a.Helper = s.SharedWith
}
