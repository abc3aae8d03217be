package story

import (
	"cmp"
	"slices"
	"time"

	"tandem/internal/reason"
)

// Facts are what is known of a request after its end. All instants are of the entry machine's clock.
type Facts struct {
	Entry   string // the machine that received it
	Began   time.Time
	Seconds float64
	Outcome string // an api.Outcome
	Error   string // its code; a message could quote the request
	Refused Refusal
	Pooled  bool // it embeds or reranks, so nothing is written
	Choices int  // Attempts are those of the first
	// Placement is the router's reason for the first attempt; zero if it is not known.
	Placement reason.Reason
	Notes     []string

	Delays   []Delay
	Attempts []Attempt
}

// Refusal is what was wrong with a request, as far as that is known. It quotes no prompt.
type Refusal struct {
	Model   string `json:"model,omitempty"` // as the app named it, if the request was never accepted
	Field   string `json:"field,omitempty"`
	Tokens  int    `json:"tokens,omitempty"` // of a prompt that exceeds Context
	Context int    `json:"context,omitempty"`
}

// Delay is time that a request spent outside its attempts.
type Delay struct {
	Machine      string
	Kind         Kind
	Text         string
	Failed       bool
	Began, Ended time.Time
}

// Attempt is one machine's work on the answer. A failover, or a reload for a longer context, begins another.
type Attempt struct {
	Machine  string
	Upstream bool
	Parts    []Part // of a split model, or of divided inputs

	// Read is when the prompt had been read; zero if it never was. Wrote is the time of the last token.
	Began, Read, Wrote, Ended time.Time
	// These precede Read, in this order. Queue includes the time in which KV arrived.
	ModelWait, Load, Queue, Prefill time.Duration

	// Of the Prompt's tokens, Cached came from the machine's own cache and Fetched from a peer's, and
	// Remote were read by Peer. Of the rest, Shared were read together with Helper.
	Prompt, Cached, Fetched, Remote, Shared int
	Peer, Helper                            string

	KV      KV
	Written int
	Loss    Loss
	Gone    []string // with LostStage: the machines of Parts that were found missing
}

// Part is a machine's share of an attempt.
type Part struct {
	Machine string
	Share   string // such as "layers 0 to 15"
}

// Loss is why a machine did not finish its attempt. It completes a sentence that begins with the machine.
type Loss string

// The losses.
const (
	Unreachable Loss = "became unreachable"
	Paused      Loss = "was paused"
	Stopped     Loss = "was stopped"
	Failed      Loss = "failed"
	LostStage   Loss = "lost a part of the split model"
	Unexplained Loss = "was interrupted"
)

// KV is what only the machine of an attempt knows about its prompt. Peers exchange it; those of
// release 0.5.0 and earlier send none.
type KV struct {
	Queued  bool   `json:"queued,omitempty"` // it has had no slot yet
	Source  Source `json:"source,omitempty"`
	Setting string `json:"setting,omitempty"` // --disagg, unless that is auto
	// Restore is the end of the attempt's Queue in which it had a slot, and KV arrived.
	Restore   time.Duration `json:"restore,omitempty"`
	Transfers []Transfer    `json:"transfers,omitempty"`
	// Options are the ways that were compared, the chosen one first.
	Options []Option `json:"options,omitempty"`
	// MinTokens is the least that another machine is asked for; 0: none was considered.
	MinTokens int    `json:"min_tokens,omitempty"`
	NoSharing string `json:"no_sharing,omitempty"` // why the engine cannot share a prefill

	FasterLink LinkEstimate `json:"faster_link,omitzero"`
}

// LinkEstimate is how many of a prompt's expected seconds a 10 Gbit/s link from a peer would save.
type LinkEstimate struct {
	From  string  `json:"from"`
	Saved float64 `json:"saved"`
	Of    float64 `json:"of"`
}

// fasterLink scales the estimate down if the prompt took less time than expected.
func (a Attempt) fasterLink() FasterLink {
	e := a.KV.FasterLink
	if e.Saved <= 0 || e.Saved > e.Of {
		return FasterLink{}
	}
	saved := e.Saved * min(1, (a.KV.Restore+a.Prefill).Seconds()/e.Of)
	if saved < noticeable {
		return FasterLink{}
	}
	return FasterLink{From: e.From, To: a.Machine, Seconds: saved}
}

// Transfer is the KV that one peer sent, or should have.
type Transfer struct {
	Method  Method  `json:"method"`
	From    string  `json:"from"`
	Layers  int     `json:"layers,omitempty"` // of a shared prefill
	Bytes   int64   `json:"bytes"`
	Seconds float64 `json:"seconds"`
	Failure string  `json:"failure,omitempty"` // see FailureOf; set if KV was left missing
}

// Option is a way to get a prompt's KV, with its estimates.
type Option struct {
	Method      Method  `json:"method"`
	From        string  `json:"from,omitempty"`
	Seconds     float64 `json:"seconds"`
	LinkSeconds float64 `json:"link_seconds,omitempty"`
	Goodput     float64 `json:"goodput,omitempty"` // bytes/s; 0: not measured
}

func (a Attempt) hasRead() bool { return !a.Read.IsZero() }

// ownTokens are those that the machine read, alone or with a helper.
func (a Attempt) ownTokens() int { return max(0, a.Prompt-a.Cached-a.Fetched-a.Remote) }

// transfer sums the transfers of a method, under the name of the peer that sent most.
func (a Attempt) transfer(m Method) Transfer {
	sum := Transfer{Method: m, From: map[Method]string{ReadRemote: a.Peer, ReadShared: a.Helper}[m]}
	most := int64(-1)
	for _, t := range a.KV.Transfers {
		if t.Method != m {
			continue
		}
		if t.Bytes > most {
			most = t.Bytes
			sum.From = t.From
			sum.Layers = t.Layers
		}
		if t.Failure != "" {
			sum.Failure = t.Failure
		}
		sum.Bytes += t.Bytes
		sum.Seconds = max(sum.Seconds, t.Seconds)
	}
	return sum
}

// senders names the peers whose KV arrived by a method.
func (a Attempt) senders(m Method) string {
	var names []string
	for _, t := range a.KV.Transfers {
		if t.Method == m && t.Bytes > 0 {
			names = appendNew(names, t.peer())
		}
	}
	return cmp.Or(inWords(names), a.transfer(m).peer())
}

// lent divides the fetched tokens among their senders, by bytes.
func (a Attempt) lent() map[string]int {
	total := a.transfer(ReadFetched).Bytes
	if a.Fetched == 0 || total <= 0 {
		return nil
	}
	lent := map[string]int{}
	for _, t := range a.KV.Transfers {
		if t.Method == ReadFetched && t.Bytes > 0 {
			lent[t.From] += int(int64(a.Fetched) * t.Bytes / total)
		}
	}
	return lent
}

// method credits a peer whose transfer failed only if it still did most of the work.
func (a Attempt) method() Method {
	delivered := func(m Method, tokens int) bool {
		return tokens > 0 && (a.transfer(m).Failure == "" || tokens >= a.ownTokens()-a.Shared)
	}
	switch {
	case a.Upstream:
		return ReadUpstream
	case len(a.Parts) > 1:
		return ReadSplit
	case delivered(ReadShared, a.Shared):
		return ReadShared
	case delivered(ReadRemote, a.Remote):
		return ReadRemote
	case delivered(ReadFetched, a.Fetched):
		return ReadFetched
	case a.Cached > 0 && 2*a.Cached >= a.Prompt:
		return ReadCached
	}
	return ReadLocal
}

func first[T any](list []T, matches func(T) bool) (item T, ok bool) {
	if i := slices.IndexFunc(list, matches); i >= 0 {
		return list[i], true
	}
	return item, false
}
