package clusterbench

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
)

// Report is what a run measured. It has names of nodes and of the model, but no key, id, address
// or path. Times are in seconds.
type Report struct {
	Model       string    `json:"model"`
	Version     string    `json:"version"` // of the entry node
	Date        time.Time `json:"date"`
	Seconds     float64   `json:"seconds"`
	Interrupted bool      `json:"interrupted,omitempty"`
	Lengths     []int     `json:"prompt_tokens"`
	Nodes       []Node    `json:"nodes"`
	Links       []Link    `json:"links,omitempty"`

	Machines     []*MachineRow `json:"machines"`
	Findings     []string      `json:"findings"`
	TTFT         []*TTFTRow    `json:"ttft"`
	BreakEven    []BreakEven   `json:"break_even,omitempty"`
	Choices      []Choice      `json:"scheduler_choices,omitempty"`
	Interference []*ITLRow     `json:"inter_token_latency"` // nil until it is planned
	Routing      []*RoutingRow `json:"routing"`             // likewise

	NotMeasured []Gap    `json:"not_measured,omitempty"`
	Leftovers   []Gap    `json:"blocks_not_removed,omitempty"` // by node
	Notes       []string `json:"notes,omitempty"`
}

// Node is a node that was measured.
type Node struct {
	Name            string `json:"name"`
	Version         string `json:"version"`
	Role            string `json:"role"`
	Layout          string `json:"layout"`
	KVBytesPerToken int64  `json:"kv_bytes_per_token"`
}

// Link is a transport between two nodes, with the goodput that the receiver has measured.
type Link struct {
	From      string  `json:"from"`
	To        string  `json:"to"`
	Transport string  `json:"transport"`
	Goodput   float64 `json:"bytes_per_second"` // 0: unknown
}

// Gap is something that was not done, and why.
type Gap struct {
	What string `json:"what"`
	Why  string `json:"why"`
}

// Series is one way in which a node gets the KV of a prompt.
type Series struct {
	Node      string `json:"node"`
	Source    string `json:"source"`
	From      string `json:"from,omitempty"`
	Transport string `json:"transport,omitempty"`
}

func (s Series) label() string {
	switch s.Source {
	case sourcePeer:
		return fmt.Sprintf("cache of %s over %s", s.From, transportName(s.Transport))
	case sourceShared:
		return "prefill shared with " + s.From
	case sourceRemote:
		return fmt.Sprintf("prefill on %s over %s", s.From, transportName(s.Transport))
	}
	return s.Source
}

// holder is the node whose cache has the prompt; "" if the prompt is cold.
func (s Series) holder() string {
	if s.Source == sourcePrefill || s.Source == sourceRemote || s.Source == sourceShared {
		return ""
	}
	return cmp.Or(s.From, s.Node)
}

func transportName(transport string) string {
	if transport == "shm" {
		return "shared memory"
	}
	return strings.ToUpper(transport)
}

// outcome is why the last sample of a row failed.
type outcome struct{ failure string }

// fail records an error, unless it comes from the end of the run.
func (o *outcome) fail(ctx context.Context, err error) {
	if ctx.Err() == nil {
		o.failure = reason(err)
	}
}

// TTFTRow is the time to the first token for one series and prompt length.
type TTFTRow struct {
	Series
	Tokens   int       `json:"prompt_tokens"`
	Median   float64   `json:"median_seconds"`
	Samples  []float64 `json:"samples"`
	Estimate float64   `json:"estimate_seconds,omitempty"` // the scheduler's median; 0: it had none

	outcome
	estimates []float64
	picks     []Series // what the scheduler would have chosen instead, for each sample
}

// ITLRow is the inter-token latency of a response while a prompt of Tokens is prefilled.
type ITLRow struct {
	Node    string      `json:"node"`
	Mode    string      `json:"mode"`
	Tokens  int         `json:"prompt_tokens"`
	Median  ITLSample   `json:"median"` // PrefilledOn lists the nodes of all samples
	Samples []ITLSample `json:"samples"`

	outcome
	node, peer *node
}

// ITLSample is one measurement of an ITLRow.
type ITLSample struct {
	Mean        float64 `json:"mean_seconds"`
	Longest     float64 `json:"longest_seconds"`
	TTFT        float64 `json:"ttft_seconds,omitempty"` // of the long prompt
	PrefilledOn string  `json:"prefilled_on,omitempty"`
}

// RoutingRow is one policy, with conversations whose last prompt has Tokens.
type RoutingRow struct {
	Policy        string          `json:"policy"`
	Tokens        int             `json:"prompt_tokens"`
	Conversations int             `json:"conversations"`
	Turns         int             `json:"turns"`
	Median        RoutingSample   `json:"median"`
	Samples       []RoutingSample `json:"samples"`

	outcome
}

// RoutingSample is one measurement of a RoutingRow. Its TTFTs are means.
type RoutingSample struct {
	FirstTTFT   float64 `json:"first_turn_ttft_seconds"`
	LaterTTFT   float64 `json:"later_turns_ttft_seconds"`
	CachedShare float64 `json:"cached_share"`
	Seconds     float64 `json:"seconds"`
}

// rows returns the matching rows, one for each transport.
func (r *Report) rows(node, source, from string, tokens int) (found []*TTFTRow) {
	for _, row := range r.TTFT {
		if row.Node == node && row.Source == source && row.From == from && row.Tokens == tokens {
			found = append(found, row)
		}
	}
	return found
}

// row returns nil if there is none.
func (r *Report) row(s Series, tokens int) *TTFTRow {
	if i := slices.IndexFunc(r.TTFT, func(row *TTFTRow) bool { return row.Series == s && row.Tokens == tokens }); i >= 0 {
		return r.TTFT[i]
	}
	return nil
}

// series lists the series of a node that have rows.
func (r *Report) series(node string) (all []Series) {
	for _, row := range r.TTFT {
		if row.Node == node {
			all = appendNew(all, row.Series)
		}
	}
	return all
}

func (r *Report) miss(what, why string) { r.NotMeasured = appendNew(r.NotMeasured, Gap{what, why}) }
func (r *Report) note(text string)      { r.Notes = appendNew(r.Notes, text) }

func appendNew[T comparable](list []T, v T) []T {
	if slices.Contains(list, v) {
		return list
	}
	return append(list, v)
}

// private matches what an error may say of a machine: URLs, IPv6 and IPv4 addresses, host names
// with a port, and absolute paths.
var private = regexp.MustCompile(`\w+://[^\s";,]+|\[[^\]\s]*:[^\]\s]*\](:\d+)?|\b\d{1,3}(\.\d{1,3}){3}(:\d+)?|\b[\w.-]+:\d{2,5}\b|\B/[^\s/]+/[^\s:;,"]*|\b[A-Za-z]:\\[^\s:;,"]*`)

func redact(text string) string {
	return private.ReplaceAllString(strings.Join(strings.Fields(text), " "), "…")
}

func reason(err error) string { return redact(err.Error()) }

func count(n int) string { return humanize.Comma(int64(n)) }

// median is 0 for no values.
func median(values []float64) float64 {
	if len(values) == 0 {
		return 0
	}
	sorted := slices.Sorted(slices.Values(values))
	return (sorted[(len(sorted)-1)/2] + sorted[len(sorted)/2]) / 2
}

func medianOf[T any](samples []T, field func(T) float64) float64 {
	values := make([]float64, len(samples))
	for i, s := range samples {
		values[i] = field(s)
	}
	return median(values)
}
