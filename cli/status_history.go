package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"unicode"

	"github.com/dustin/go-humanize"

	"tandem/internal/units"
	"tandem/node"
	"tandem/node/api"
)

// usageWidth is where sentences are wrapped.
const usageWidth = 80

func checkChoice(flag, value string, allowed ...string) error {
	if slices.Contains(allowed, value) {
		return nil
	}
	return usageError{fmt.Errorf("--%s: %q; allowed: %s", flag, value, strings.Join(allowed, ", "))}
}

func checkPeriod(flag, value string) error {
	return checkChoice(flag, value, "hour", "day", "week", "month")
}

func isNotFound(err error) bool {
	status, ok := errors.AsType[statusError](err)
	return ok && status.status == http.StatusNotFound
}

// usage returns the cluster's history. That of an older node has no period, and a note.
func (c *client) usage(ctx context.Context, period string) (r node.UsageReport, err error) {
	err = c.get(ctx, "/admin/usage?period="+url.QueryEscape(period), &r)
	if isNotFound(err) {
		return node.UsageReport{Notes: []string{"This node runs an older version, which keeps no history. Upgrade it."}}, nil
	}
	return r, err
}

// cacheSavings is one line about all kinds of cache hits in a week's report.
func cacheSavings(r node.UsageReport) string {
	if r.Period == "" {
		return "this node's version does not count cache savings"
	}
	text := "the cache saved " + humanize.Comma(r.Total.CachedTokens) + " tokens in 7 days"
	if seconds := r.Total.Saved.CacheSeconds + r.Total.Saved.PeerSeconds; seconds > 0 {
		text += ", about " + units.Seconds(seconds)
	}
	return text
}

// printHistory prints the summary, the totals by node, model or key, and the advice.
func printHistory(out io.Writer, r node.UsageReport, by string) error {
	printWrapped(out, slices.Concat(r.Gains, r.Summary))
	if r.Total.Tokens() > 0 || r.Total.AsleepSeconds > 0 {
		fmt.Fprintln(out)
		if err := printGroups(out, r, by); err != nil {
			return err
		}
	}
	if remarks := slices.Concat(r.Advice, r.Notes); len(remarks) > 0 {
		if len(r.Summary) > 0 {
			fmt.Fprintln(out)
		}
		printWrapped(out, remarks)
	}
	_, err := fmt.Fprintln(out)
	return err
}

func printGroups(out io.Writer, r node.UsageReport, by string) error {
	groups := r.Nodes
	switch by {
	case "model":
		groups = r.Models
	case "key":
		groups = r.Keys
	}
	head := []string{strings.ToUpper(by), "REQUESTS", "TOKENS", "PREFILL/S", "DECODE/S", "TTFT", "CACHE SAVED"}
	if by == "node" && r.Total.AsleepSeconds > 0 {
		head = append(head, "ASLEEP")
	}
	known := func(value float64, format func(float64) string) string {
		switch {
		case value < 0:
			return "-" + format(-value)
		case value == 0:
			return "-"
		}
		return format(value)
	}
	t := newTable(out, head...)
	for _, g := range groups {
		if g.Name == "" {
			g.Name = "(none)"
		} else if by == "key" && g.Name == api.GeneratedKeyName && terminalWidth(out) > 0 {
			g.Name = generatedKeyShown
		}
		row := []string{g.Name, humanize.Comma(g.Requests), humanize.Comma(g.Tokens()), known(g.PrefillRate, units.Rate), known(g.DecodeRate, units.Rate),
			known(g.MeanTTFT, units.Latency), known(g.Saved.CacheSeconds+g.Saved.PeerSeconds, units.Seconds), known(g.AsleepSeconds, units.Seconds)}
		t.row(row[:len(head)]...)
	}
	return t.flush()
}

// printWrapped begins a line for each text, and indents its further lines. It keeps a `command` whole,
// and a number with its unit.
func printWrapped(out io.Writer, texts []string) {
	for _, text := range texts {
		var line, word string
		fields := strings.Fields(printable(text))
		for i, field := range fields {
			word += " " + field
			inCommand := strings.Count(word, "`")%2 == 1
			beforeUnit := unicode.IsDigit(rune(field[len(field)-1])) && i+1 < len(fields)
			if inCommand || beforeUnit {
				continue
			}
			if line != "" && len(line)+len(word) > usageWidth+1 {
				fmt.Fprintln(out, line[1:])
				line = "  "
			}
			line, word = line+word, ""
		}
		fmt.Fprintln(out, strings.TrimPrefix(line+word, " "))
	}
}
