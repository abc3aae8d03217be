package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tandem/internal/units"
	"tandem/node"
	"tandem/node/api"
)

func (a *app) traceCommand() *cobra.Command {
	var follow, asJSON bool
	var limit int
	cmd := &cobra.Command{Use: "trace", Short: "Show recent requests: timings, tokens, node and routing reason", Args: noArgs,
		Long: "On a terminal, trace says where the time of the node's last requests went.\n\n" +
			"Otherwise it prints JSON lines, with the KV source and its alternatives too. They are a request log, which sim can replay with other hardware or policies:\n\n" +
			"  tandem trace > mine.jsonl\n" +
			"  tandem sim --trace mine.jsonl --nodes 2xRTX3090,1xcpu --policy cost,random",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if limit < 1 || limit > api.MaxRecentRequests {
				return usageError{fmt.Errorf("--limit: %d; allowed: 1 to %d", limit, api.MaxRecentRequests)}
			}
			c, _, err := a.config()
			if err != nil {
				return err
			}
			t := &tracePrinter{client: newClient(c), out: a.env.Out}
			if !asJSON {
				t.width = terminalWidth(a.env.Out)
			}
			if t.width > 0 && !cmd.Flags().Changed("limit") {
				limit = tracesOnScreen
			}
			if !follow {
				return t.print(cmd.Context(), limit)
			}
			return t.follow(cmd.Context(), limit)
		}}
	cmd.Flags().IntVarP(&limit, "limit", "n", api.MaxRecentRequests, "number of recent requests to print; a terminal gets 4 without it")
	cmd.Flags().BoolVarP(&follow, "follow", "f", false, "keep printing requests as they finish")
	return withUsage(jsonFlag(cmd, &asJSON), "json", "print one JSON object per line, also on a terminal")
}

// withUsage says something else about a flag.
func withUsage(cmd *cobra.Command, flag, usage string) *cobra.Command {
	cmd.Flags().Lookup(flag).Usage = usage
	return cmd
}

// logged is a request as a line of a request log, which `sim` reads, with all else that
// is known of it.
type logged struct {
	At     float64 `json:"at"`
	Input  int     `json:"input_tokens"`
	Output int     `json:"output_tokens"`
	*node.RequestTimeline
}

// tracePrinter prints requests in the order of their ends, each once.
type tracePrinter struct {
	client *client
	out    io.Writer
	width  int    // of the terminal; 0: it prints JSON
	last   uint64 // number of the last one that was printed
}

// print prints at most limit requests that ended since the last call.
func (t *tracePrinter) print(ctx context.Context, limit int) error {
	var recent node.RecentRequests
	if err := t.client.get(ctx, fmt.Sprintf("/admin/requests?after=%d&limit=%d", t.last, limit), &recent); err != nil {
		return err
	}
	enc := json.NewEncoder(t.out)
	for _, r := range recent.Requests {
		if t.width > 0 {
			io.WriteString(t.out, requestInWords(r, t.width))
		} else if err := enc.Encode(logged{float64(r.Began.UnixMilli()) / 1000, r.PromptTokens, r.CompletionTokens, r}); err != nil {
			return err
		}
	}
	t.last = recent.Last
	return nil
}

const tracesOnScreen = 4

// requestInWords says where a request's time went.
func requestInWords(r *node.RequestTimeline, width int) string {
	head := shortName(r.Model)
	if r.Node != "" {
		head += fmt.Sprintf(" on %s: %s", r.Node, units.Latency(r.Seconds))
	}
	if r.TTFTSeconds > 0 {
		head += ", first word after " + units.Latency(r.TTFTSeconds)
	}
	if r.Key != "" && r.Key != "made" { // the generated admin key
		head += ", key " + r.Key
	}
	if r.Outcome == string(api.OutcomeCancelled) || r.Status >= http.StatusBadRequest || r.Error != "" {
		head += strings.TrimRight(fmt.Sprintf(" (%s, status %d %s", r.Outcome, r.Status, r.Error), " ") + ")"
	}
	const noticeable = 0.05 // seconds
	var parts []string
	for _, part := range []struct {
		words   string
		seconds float64
		always  bool
	}{
		{"loading the model", r.LoadSeconds, false},
		{"waiting", r.QueueSeconds, false},
		{fmt.Sprintf("reading %d tokens (%d cached)", r.PromptTokens, r.CachedTokens), r.PrefillSeconds, r.PromptTokens > 0},
		{fmt.Sprintf("writing %d tokens", r.CompletionTokens), r.DecodeSeconds, r.CompletionTokens > 0},
	} {
		if part.always || part.seconds >= noticeable {
			parts = append(parts, units.Latency(part.seconds)+" "+part.words)
		}
	}
	label := r.Began.Local().Format(time.TimeOnly) + "  "
	text := hanging(label, printable(head), width)
	for _, detail := range []string{strings.Join(parts, ", "), r.Reason, r.Miss, r.Warning} {
		if detail != "" {
			text += hanging(strings.Repeat(" ", len(label)), printable(detail), width)
		}
	}
	return text
}

// follow prints, and prints again whenever an event says that a request has ended. The
// stream of events is opened first, so that none falls between.
func (t *tracePrinter) follow(ctx context.Context, limit int) error {
	resp, err := t.client.do(ctx, http.MethodGet, "/admin/events", nil)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if err := t.print(ctx, limit); err != nil {
		return err
	}
	err = lines(resp.Body, func(line []byte) error {
		if !bytes.Equal(line, []byte("event: request_finished")) {
			return nil
		}
		return t.print(ctx, api.MaxRecentRequests)
	})
	switch {
	case ctx.Err() != nil:
		return nil
	case err == nil:
		return fmt.Errorf("the event stream ended: the node is stopping or unreachable")
	}
	return err
}
