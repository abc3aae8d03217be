package usage

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"tandem/node/internal/contract"
	"tandem/node/internal/telemetry"
)

const (
	day = 24 * time.Hour
	// Rows cover a minute each for minutesKept, and then an hour each until retention.
	minutesKept, retention = 2 * time.Hour, 35 * day
	// rowsMax bounds the history. Beyond it, the oldest hours are merged into days.
	rowsMax = 8192
)

// Totals sums requests that processed tokens. Fields are added, never renamed: they are stored,
// and sent to peers.
type Totals struct {
	Requests         int64 `json:"requests,omitempty"`
	PromptTokens     int64 `json:"prompt_tokens,omitempty"` // including the cached ones
	CachedTokens     int64 `json:"cached_tokens,omitempty"`
	CompletionTokens int64 `json:"completion_tokens,omitempty"`

	// LentTokens were sent from the node's cache. They are among the cached tokens of the node that got them.
	LentTokens int64 `json:"lent_tokens,omitempty"`

	Saved contract.Savings `json:"saved,omitzero"`
	// SlotSeconds is the part of the cache's savings that a server with one slot would have had too.
	SlotSeconds float64 `json:"single_slot_seconds,omitempty"`
	Gain        Gain    `json:"gain,omitzero"`
	// FasterLink is about the link between the row's node and its peer.
	FasterLink LinkGain `json:"faster_link,omitzero"`

	// Generations are the requests that had a first token.
	Generations  int64   `json:"generations,omitempty"`
	TTFTSeconds  float64 `json:"ttft_seconds_sum,omitempty"`
	QueueSeconds float64 `json:"queue_seconds_sum,omitempty"`

	// The tokens whose computation was timed, and their times.
	PrefillTokens  int64   `json:"prefill_tokens,omitempty"`
	PrefillSeconds float64 `json:"prefill_seconds,omitempty"`
	DecodeTokens   int64   `json:"decode_tokens,omitempty"`
	DecodeSeconds  float64 `json:"decode_seconds,omitempty"`

	AsleepSeconds float64 `json:"asleep_seconds,omitempty"`

	Preloads Preloads `json:"preloads,omitzero"`
}

func (t *Totals) add(o Totals) {
	t.Requests += o.Requests
	t.PromptTokens += o.PromptTokens
	t.CachedTokens += o.CachedTokens
	t.CompletionTokens += o.CompletionTokens
	t.LentTokens += o.LentTokens
	t.Saved.Add(o.Saved)
	t.SlotSeconds += o.SlotSeconds
	t.Gain.add(o.Gain, 1)
	t.FasterLink.Requests += o.FasterLink.Requests
	t.FasterLink.Seconds += o.FasterLink.Seconds
	t.Generations += o.Generations
	t.TTFTSeconds += o.TTFTSeconds
	t.QueueSeconds += o.QueueSeconds
	t.PrefillTokens += o.PrefillTokens
	t.PrefillSeconds += o.PrefillSeconds
	t.DecodeTokens += o.DecodeTokens
	t.DecodeSeconds += o.DecodeSeconds
	t.AsleepSeconds += o.AsleepSeconds
	t.Preloads.add(o.Preloads)
}

// Tokens counts prompt and output tokens.
func (t Totals) Tokens() int64 { return t.PromptTokens + t.CompletionTokens }

// Cell is what the totals of a row are about. A row of sleep, preloads or gains has neither model nor key.
type Cell struct {
	Start   int64  `json:"start"` // Unix time
	Seconds int64  `json:"seconds"`
	Node    string `json:"node"` // name of the node or upstream that did the work
	Model   string `json:"model,omitempty"`
	Key     string `json:"key,omitempty"`
	Peer    string `json:"peer,omitempty"` // the other end of a link
}

// within returns the cell of a longer span that contains c.
func (c Cell) within(span time.Duration) Cell {
	if seconds := int64(span / time.Second); seconds > c.Seconds {
		c.Start, c.Seconds = time.Unix(c.Start, 0).Truncate(span).Unix(), seconds
	}
	return c
}

// Row is one line of the history.
type Row struct {
	Cell
	Totals
}

// table is a history in memory.
type table map[Cell]Totals

func (t table) add(rows ...Row) {
	for _, r := range rows {
		sum := t[r.Cell]
		sum.add(r.Totals)
		t[r.Cell] = sum
	}
}

// rows lists the table, oldest first.
func (t table) rows() []Row {
	rows := make([]Row, 0, len(t))
	for cell, totals := range t {
		rows = append(rows, Row{cell, totals})
	}
	slices.SortFunc(rows, func(a, b Row) int {
		return cmp.Or(cmp.Compare(a.Start, b.Start), cmp.Compare(a.Seconds, b.Seconds), cmp.Compare(a.Node, b.Node), cmp.Compare(a.Model, b.Model), cmp.Compare(a.Key, b.Key), cmp.Compare(a.Peer, b.Peer))
	})
	return rows
}

// coarsen moves a row into a longer span.
func (t table) coarsen(r Row, span time.Duration) {
	delete(t, r.Cell)
	t.add(Row{r.within(span), r.Totals})
}

// compact applies the bounds of age and size.
func (t table) compact(now time.Time) {
	maps.DeleteFunc(t, func(c Cell, _ Totals) bool { return c.Start < now.Add(-retention).Unix() })
	for _, r := range t.rows() {
		if r.Start < now.Add(-minutesKept).Unix() {
			t.coarsen(Row{r.Cell, t[r.Cell]}, time.Hour)
		}
	}
	if len(t) <= rowsMax {
		return
	}
	for _, r := range t.rows() {
		if len(t) > rowsMax && r.Start < now.Add(-2*day).Unix() {
			t.coarsen(Row{r.Cell, t[r.Cell]}, day)
		}
	}
	for _, r := range t.rows()[:max(0, len(t)-rowsMax)] {
		delete(t, r.Cell)
	}
}

// sumSince sums the rows from a time on by node, model and key.
func sumSince(rows []Row, since time.Time) []Row {
	sums := table{}
	for _, r := range rows {
		if r.Start >= since.Unix() {
			sums.add(Row{Cell{Node: r.Node, Model: r.Model, Key: r.Key, Peer: r.Peer}, r.Totals})
		}
	}
	return sums.rows()
}

func minuteOf(t time.Time, node string) Cell {
	return Cell{Start: t.Unix(), Node: node}.within(time.Minute)
}

// sleepRows spreads a sleep that ends now over its minutes.
func sleepRows(node string, asleep time.Duration, now time.Time) (rows []Row) {
	for at := now.Add(-min(asleep, retention)); at.Before(now); {
		length := min(at.Truncate(time.Minute).Add(time.Minute).Sub(at), now.Sub(at))
		rows = append(rows, Row{minuteOf(at, node), Totals{AsleepSeconds: length.Seconds()}})
		at = at.Add(length)
	}
	return rows
}

// requestRows divides a finished request among the nodes that worked on it. The first row is that
// of the node that answered, which has the request itself and its timings.
func requestRows(r *telemetry.RequestTimeline, now time.Time) []Row {
	rows := []Row{{minuteOf(now, r.Node), totalsOf(r)}}
	rows[0].Model, rows[0].Key = r.Model, r.Key
	move := func(node string, part Totals) {
		own := &rows[0]
		own.PromptTokens -= part.PromptTokens
		own.CachedTokens -= part.CachedTokens
		own.CompletionTokens -= part.CompletionTokens
		own.Saved.RemoteTokens -= part.Saved.RemoteTokens
		own.Saved.RemoteSeconds -= part.Saved.RemoteSeconds
		own.Saved.SharedTokens -= part.Saved.SharedTokens
		own.Saved.SharedSeconds -= part.Saved.SharedSeconds
		own.Saved.HelperTokens -= part.Saved.HelperTokens
		cell := own.Cell
		cell.Node = node
		rows = append(rows, Row{cell, part})
	}
	if helper := r.Saved.SharedWith; helper != "" {
		saved := contract.Savings{SharedTokens: r.Saved.SharedTokens, SharedSeconds: r.Saved.SharedSeconds, HelperTokens: r.Saved.HelperTokens}
		move(helper, Totals{PromptTokens: int64(min(saved.HelperTokens, r.PromptTokens)), Saved: saved})
	}
	if r.Story != nil {
		for lender, tokens := range r.Story.LentTokens {
			move(lender, Totals{LentTokens: int64(tokens)})
		}
	}
	if remote := r.Saved.RemoteTokens; remote > 0 && cmp.Or(r.Prefill, "local") != "local" {
		move(r.Prefill, Totals{PromptTokens: int64(remote), Saved: contract.Savings{RemoteTokens: remote, RemoteSeconds: r.Saved.RemoteSeconds}})
	}
	whole := rows[0].Totals
	weights, total := weightsOf(r)
	for node, weight := range weights {
		if node != r.Node && weight > 0 {
			share := func(tokens int64) int64 { return int64(float64(tokens) * weight / total) }
			move(node, Totals{PromptTokens: share(whole.PromptTokens), CachedTokens: share(whole.CachedTokens), CompletionTokens: share(whole.CompletionTokens)})
		}
	}
	return rows
}

// weightsOf returns the nodes' parts of a split model, by layers, or of a split job, by inputs.
func weightsOf(r *telemetry.RequestTimeline) (weights map[string]float64, total float64) {
	weights = map[string]float64{}
	pipeline := r.Pipeline
	if moves := len(r.Moves); moves > 0 {
		pipeline = r.Moves[moves-1].Pipeline
	}
	if pipeline != nil {
		for _, s := range pipeline.Stages {
			weights[s.Node] += float64(s.LastLayer-s.FirstLayer+1) * cmp.Or(s.Share, 1)
		}
	}
	if r.Split != nil {
		for node, tokens := range r.Split.Tokens {
			weights[node] += float64(tokens)
		}
	}
	for _, weight := range weights {
		total += weight
	}
	return weights, total
}

func totalsOf(r *telemetry.RequestTimeline) Totals {
	t := Totals{Requests: 1, PromptTokens: int64(r.PromptTokens), CachedTokens: int64(r.CachedTokens), CompletionTokens: int64(r.CompletionTokens), Saved: r.Saved}
	t.Saved.SharedWith = "" // sums name no node
	if r.TTFTSeconds > 0 {
		t.Generations, t.TTFTSeconds, t.QueueSeconds = 1, r.TTFTSeconds, r.QueueSeconds
	}
	prefill := r.PrefillSeconds
	if pooled := r.Prefill == "" && r.TTFTSeconds == 0 && r.Split == nil; pooled { // embedded or reranked on one node
		prefill = r.Seconds - r.LoadSeconds
	}
	if prefill > 0 {
		t.PrefillTokens, t.PrefillSeconds = int64(r.PromptTokens-r.CachedTokens-r.Saved.RemoteTokens), prefill
	}
	if decode := cmp.Or(r.DecodeSeconds, r.Seconds-r.TTFTSeconds); r.CompletionTokens > 1 && decode > 0 {
		t.DecodeTokens, t.DecodeSeconds = int64(r.CompletionTokens-1), decode
	}
	return t
}
