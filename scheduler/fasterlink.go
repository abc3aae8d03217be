package scheduler

import (
	"slices"

	"tandem/cluster/member"
	"tandem/internal/capacity"
)

// A faster link counts if it saves linkGainMs, and linkGainShare of the prompt's time.
const linkGainMs, linkGainShare = 100, 0.1

// LinkGain is what a link of capacity.FastLinkGoodput to one peer would save a prompt. Zero: nothing.
type LinkGain struct {
	Peer member.ID
	Ms   float64
}

// FasterLink repeats a decision of Source as if the node's slow links were fast. That may choose another
// KV source, such as a remote prefill that the real link makes too slow.
func FasterLink(s State, r Request, actual Decision) LinkGain {
	if actual.EstimateMs <= linkGainMs {
		return LinkGain{}
	}
	s.Links = slices.Clone(s.Links)
	var upgraded []member.ID
	for i, l := range s.Links {
		if (l.A == actual.Node || l.B == actual.Node) && capacity.IsSlowLink(l.Goodput.Value) {
			s.Links[i].Goodput.Value = capacity.FastLinkGoodput
			upgraded = append(upgraded, l.A, l.B)
		}
	}
	if len(upgraded) == 0 {
		return LinkGain{}
	}
	faster, err := Source(s, r, actual.Node)
	// A link that is not measured takes the median of the others, so it has become faster too.
	if err != nil || len(faster.Ways) == 0 || !slices.Contains(upgraded, faster.Ways[0].From) {
		return LinkGain{}
	}
	saved := actual.EstimateMs - faster.EstimateMs
	if saved < max(linkGainMs, linkGainShare*actual.EstimateMs) {
		return LinkGain{}
	}
	return LinkGain{Peer: faster.Ways[0].From, Ms: saved}
}
