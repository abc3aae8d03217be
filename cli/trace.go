package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"

	"github.com/spf13/cobra"

	"tandem/node"
	"tandem/node/api"
)

func (a *app) traceCommand() *cobra.Command {
	var follow, asJSON bool
	var limit int
	cmd := &cobra.Command{Use: "trace", Short: "Show recent requests: which machine did what, when and why", Args: noArgs,
		Long: "On a terminal, trace tells what happened to the cluster's last requests; --follow shows those that this machine receives.\n\n" +
			"Otherwise it prints this machine's requests as JSON lines, with the router's estimates too. They are a request log, which sim can replay with other hardware or policies:\n\n" +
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
			if t.width > 0 {
				if err := t.client.get(cmd.Context(), "/admin/status", &t.status); err != nil {
					return err
				}
			}
			if t.width > 0 && !follow {
				return t.printCluster(cmd.Context(), limit)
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
	width  int         // of the terminal; 0: it prints JSON
	status node.Status // only for a terminal
	last   uint64      // number of the last one that was printed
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
			r.EnsureStory(t.status.Node.Name)
			io.WriteString(t.out, requestInWords(r, t.width))
		} else if err := enc.Encode(logged{float64(r.Began.UnixMilli()) / 1000, r.PromptTokens, r.CompletionTokens, r}); err != nil {
			return err
		}
	}
	t.last = recent.Last
	return nil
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
