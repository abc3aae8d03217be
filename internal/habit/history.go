// Package habit records when models are used, and forecasts their next use and its load. It does no
// I/O and reads no clock.
package habit

import (
	"cmp"
	"slices"
	"time"
)

const (
	// days is how far back a history goes.
	days = 28
	// A visit ends after visitGap without a request, or when it has lasted for visitMax.
	visitGap, visitMax = 30 * time.Minute, 2 * time.Hour
	// visitsMax bounds a history; the oldest visits go first.
	visitsMax = 4096
	// clockSkew is how far in the future a visit may end. Later ones come from a wrong clock.
	clockSkew = time.Hour
	// amountMax and nameMax bound the fields of a visit, which may come from a peer or a file.
	amountMax, nameMax = 1e12, 512
)

// Load sums requests.
type Load struct {
	Requests     int64 `json:"requests"`
	PromptTokens int64 `json:"prompt_tokens"` // including the cached ones
	CachedTokens int64 `json:"cached_tokens"`
	OutputTokens int64 `json:"output_tokens"`
	Milliseconds int64 `json:"ms"` // from their arrival to their end
}

func (l *Load) add(o Load) {
	l.Requests += o.Requests
	l.PromptTokens += o.PromptTokens
	l.CachedTokens += o.CachedTokens
	l.OutputTokens += o.OutputTokens
	l.Milliseconds += o.Milliseconds
}

// Visit is a run of requests for one model through one entry node. Only that node extends it, so of
// two copies the one with more requests is the newer.
type Visit struct {
	Model   string `json:"model"`
	Entry   string `json:"entry"`   // id of the entry node
	Node    string `json:"node"`    // name of the node that served the last request
	First   int64  `json:"first"`   // Unix time of the first arrival
	Last    int64  `json:"last"`    // Unix time of the last end
	Longest int64  `json:"longest"` // tokens of its longest prompt
	Load
}

func (v Visit) first() time.Time { return time.Unix(v.First, 0) }
func (v Visit) last() time.Time  { return time.Unix(v.Last, 0) }

func (v Visit) plausible(now time.Time) bool {
	amounts := []int64{v.Requests, v.PromptTokens, v.CachedTokens, v.OutputTokens, v.Milliseconds, v.Longest}
	inRange := v.Requests > 0 && slices.Min(amounts) >= 0 && slices.Max(amounts) <= amountMax
	inPeriod := v.First >= now.AddDate(0, 0, -days).Unix() && v.First <= v.Last && v.Last <= now.Add(clockSkew).Unix()
	return inRange && inPeriod && max(len(v.Model), len(v.Entry), len(v.Node)) <= nameMax
}

func compareVisits(a, b Visit) int {
	return cmp.Or(cmp.Compare(a.First, b.First), cmp.Compare(a.Model, b.Model), cmp.Compare(a.Entry, b.Entry))
}

// History is the visits of a cluster, oldest first.
type History []Visit

// Add records one request, given as a visit of its own. Like append, it may modify h.
func (h History) Add(request Visit) History {
	for i := len(h) - 1; i >= 0 && request.first().Sub(h[i].first()) < visitMax; i-- {
		v := &h[i]
		adjoins := request.first().Sub(v.last()) < visitGap && request.Last >= v.First
		if v.Model == request.Model && v.Entry == request.Entry && adjoins {
			v.Node, v.Last, v.Longest = request.Node, max(v.Last, request.Last), max(v.Longest, request.Longest)
			v.add(request.Load)
			return h
		}
	}
	at, _ := slices.BinarySearchFunc(h, request, compareVisits)
	return slices.Insert(h, at, request).newest()
}

// Merge returns the union of two histories, without the visits that are too old or implausible.
// Nodes that merge each other's histories in any order end up with the same one.
func (h History) Merge(other History, now time.Time) History {
	all := slices.DeleteFunc(slices.Concat(h, other), func(v Visit) bool { return !v.plausible(now) })
	slices.SortFunc(all, func(a, b Visit) int { return cmp.Or(compareVisits(a, b), cmp.Compare(b.Requests, a.Requests)) })
	return slices.CompactFunc(all, func(a, b Visit) bool { return compareVisits(a, b) == 0 }).newest()
}

func (h History) newest() History { return h[max(0, len(h)-visitsMax):] }
