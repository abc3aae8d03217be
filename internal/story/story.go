// Package story tells what happened to one request: which machine read its prompt and why, and what
// each machine did when. The chat, the Requests page and `tandem trace` all show the same Story.
//
// A Journal collects measurements while the request runs, and Build, which is pure, turns them into
// words. What happened is taken only from measurements. Plans and estimates supply only the reasons.
package story

import "slices"

// Story is served as JSON and stored, so fields are added, never renamed.
type Story struct {
	Summary string   `json:"summary"`
	Notes   []string `json:"notes,omitempty"`
	Reading Method   `json:"reading,omitempty"` // "": the prompt was not read to its end
	Cause   Cause    `json:"cause,omitempty"`
	// Reader read the prompt, helped to, or had it cached. Writer wrote the last token.
	Reader  string  `json:"reader,omitempty"`
	Writer  string  `json:"writer,omitempty"`
	Seconds float64 `json:"seconds"`
	// TTFTSeconds and DecodeSeconds are the request's recorded times, so that every view shows the same.
	TTFTSeconds   float64 `json:"ttft_seconds,omitempty"`
	DecodeSeconds float64 `json:"decode_seconds,omitempty"`
	// Machines begin with the one that received the request.
	Machines []string `json:"machines"`
	// Steps are sorted by their start. Those of one machine do not overlap.
	Steps []Step `json:"steps"`

	LentTokens map[string]int `json:"lent_tokens,omitempty"` // that each machine sent from its cache
	FasterLink FasterLink     `json:"faster_link,omitzero"`
}

// FasterLink is the time that a 10 Gbit/s link between two machines would have saved, as estimated.
type FasterLink struct {
	From    string  `json:"from"`
	To      string  `json:"to"`
	Seconds float64 `json:"seconds"`
}

// Step is one activity of one machine.
type Step struct {
	Machine string  `json:"machine"`
	Kind    Kind    `json:"kind"`
	Start   float64 `json:"start"` // seconds since the request arrived
	Seconds float64 `json:"seconds"`
	Text    string  `json:"text"`
	Tokens  int     `json:"tokens,omitempty"`
	Bytes   int64   `json:"bytes,omitempty"`
	From    string  `json:"from,omitempty"` // the machine that sent Bytes
	Source  Source  `json:"source,omitempty"`
	Failed  bool    `json:"failed,omitempty"`
}

// Find returns the first step of a kind, or nil.
func (s *Story) Find(kind Kind) *Step {
	if i := slices.IndexFunc(s.Steps, func(step Step) bool { return step.Kind == kind }); i >= 0 {
		return &s.Steps[i]
	}
	return nil
}

// Kind is the activity of a Step.
type Kind string

// The kinds, in their usual order.
const (
	Routing     Kind = "routing"
	Waking      Kind = "waking"
	Loading     Kind = "loading"
	Waiting     Kind = "waiting"
	Cache       Kind = "cache"
	Sending     Kind = "sending"
	Receiving   Kind = "receiving"
	Reading     Kind = "reading"
	Writing     Kind = "writing"
	Interrupted Kind = "interrupted"
)

// Method is how a prompt was read. The first four equal the scheduler's kinds of ways.
type Method string

// The methods.
const (
	ReadLocal    Method = "local"
	ReadFetched  Method = "fetched"
	ReadRemote   Method = "remote"
	ReadShared   Method = "shared"
	ReadCached   Method = "cached" // at least half was in the machine's own cache
	ReadSplit    Method = "split"
	ReadUpstream Method = "upstream"
)

// Cause is why a prompt was read by that method.
type Cause string

// The causes.
const (
	CauseAlone          Cause = "alone"
	CauseShort          Cause = "short"
	CauseFaster         Cause = "faster"
	CauseLink           Cause = "link"
	CauseRole           Cause = "role"
	CauseSetting        Cause = "setting"
	CauseTransferFailed Cause = "transfer_failed"
)

// Source is the slowest tier from which a machine took its own cached tokens.
type Source string

// The sources.
const (
	Slot Source = "slot"
	RAM  Source = "ram"
	Disk Source = "disk"
)

// Build tells the story of a request that has ended.
func Build(f Facts) *Story {
	f.Attempts = withLosses(f.Attempts)
	s := &Story{Seconds: f.Seconds}
	s.Machines, s.Steps = layOut(f)
	for _, a := range f.Attempts {
		if a.Written > 0 {
			s.Writer = a.Machine
		}
	}
	s.summarize(f)
	return s
}

// withLosses gives a loss to each attempt that another machine continued. An engine records none
// when an upstream takes over, because it does not know of that.
func withLosses(attempts []Attempt) []Attempt {
	attempts = slices.Clone(attempts)
	for i := 1; i < len(attempts); i++ {
		if lost := &attempts[i-1]; lost.Loss == "" && lost.Machine != attempts[i].Machine {
			lost.Loss = Unexplained
		}
	}
	return attempts
}
