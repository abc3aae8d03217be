package scheduler

import "testing"

func TestWhenAFasterLinkGains(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*State, *Request)
		gains  bool
	}{
		"1 GbE limits the cut": {func(*State, *Request) {}, true},
		"too slow to share":    {func(s *State, _ *Request) { s.Links[0].Goodput.Value /= 10 }, true},
		"a peer's cache":       {func(_ *State, r *Request) { r.Holdings = []Holding{{Node: "b", Run: 511, FromRAM: 511}} }, true},
		"its own cache":        {func(_ *State, r *Request) { r.Holdings = []Holding{{Node: "a", Run: 511, FromRAM: 511}} }, false},
		"already fast":         {func(s *State, _ *Request) { s.Links[0].Goodput.Value *= 4 }, false},
		"not measured":         {func(s *State, _ *Request) { s.Links[0].Goodput.Value = 0 }, false},
		"a slow peer":          {func(s *State, _ *Request) { s.Nodes[1].Models[0].PrefillRate.Value /= 10 }, false},
		"--disagg never":       {func(s *State, _ *Request) { s.Disagg = DisaggNever }, false},
	} {
		s, r := sharingPair()
		c.change(&s, &r)
		link := s.Links[0]
		d, err := Source(s, r, "a")
		got := FasterLink(s, r, d)
		if err != nil || (got.Peer == "b") != c.gains || (got.Ms > 0) != c.gains || got.Ms >= d.EstimateMs || s.Links[0] != link {
			t.Errorf("%s: %+v of %.0f ms, %v", name, got, d.EstimateMs, err)
		}
	}
}
