package cli

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"tandem/internal/units"
	"tandem/node"
	"tandem/node/api"
)

func (a *app) statusCommand() *cobra.Command {
	var asJSON, full bool
	var period, by string
	cmd := &cobra.Command{Use: "status", Short: "Show what each node contributes, and the state of the cluster", Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := cmp.Or(checkPeriod("period", period), checkChoice("by", by, "node", "model", "key")); err != nil {
				return err
			}
			c, _, err := a.config()
			if err != nil {
				return err
			}
			client := newClient(c)
			if onlyUsage := cmd.Flags().Changed("period") || cmd.Flags().Changed("by"); onlyUsage {
				return a.showUsage(cmd.Context(), client, period, by, asJSON)
			}
			resp, err := client.do(cmd.Context(), http.MethodGet, "/admin/status", nil)
			if err != nil {
				return err
			}
			defer resp.Body.Close()
			data, err := io.ReadAll(io.LimitReader(resp.Body, lineLimit))
			if err != nil {
				return err
			}
			if asJSON {
				var pretty bytes.Buffer
				if err := json.Indent(&pretty, data, "", "  "); err != nil {
					return err
				}
				_, err := fmt.Fprintln(a.env.Out, pretty.String())
				return err
			}
			var s node.Status
			if err := json.Unmarshal(data, &s); err != nil {
				return err
			}
			report, err := client.usage(cmd.Context(), period)
			if err != nil {
				fmt.Fprintf(a.env.Err, "cannot read the history: %s\n", printable(err.Error()))
			}
			if width := terminalWidth(a.env.Out); width > 0 && !full {
				return printBrief(a.env.Out, s, report, width)
			}
			return cmp.Or(printHistory(a.env.Out, report, by), printStatus(a.env.Out, s))
		}}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	cmd.Flags().BoolVar(&full, "full", false, "also show links, engines, memory and stages, as it does without a terminal")
	cmd.Flags().StringVar(&period, "period", "week", "show only the history, of the last hour, day, week or month")
	cmd.Flags().StringVar(&by, "by", "node", "show only the history, by node, model or key")
	return cmd
}

func (a *app) showUsage(ctx context.Context, c *client, period, by string, asJSON bool) error {
	report, err := c.usage(ctx, period)
	switch {
	case err != nil:
		return err
	case asJSON:
		return printJSON(a.env.Out, report)
	}
	return printHistory(a.env.Out, report, by)
}

// readiness is the state of the node that was asked.
func readiness(s node.Status) string {
	switch own := ownMember(s); {
	case own.State == "paused":
		return "paused (" + own.Detail + ")"
	case !s.Node.Ready:
		return "not ready: " + s.Node.Reason
	case own.State == "draining":
		return "draining"
	}
	return "ready"
}

func printStatus(out io.Writer, s node.Status) error {
	ready := readiness(s)
	fmt.Fprintf(out, "%s (%s), %s, %s, up %s\n", s.Node.Name, s.Node.Role, s.Node.Version, ready, units.Seconds(s.Node.UptimeSeconds))
	printGPUs(out, s)
	printEngine(out, s)
	fmt.Fprintf(out, "requests: %d running, %d queued\n\n", s.Requests.Running, s.Requests.Queued)
	if err := printMembers(out, s); err != nil {
		return err
	}
	printFindings(out, s)
	if err := printMemory(out, s); err != nil {
		return err
	}
	if err := printUpstreams(out, s); err != nil {
		return err
	}
	if err := printPipelines(out, s); err != nil || len(s.Models) == 0 && len(s.Pipelines)+len(s.Upstreams) > 0 {
		return err
	}
	if len(s.Models) == 0 {
		if ready != "ready" && ready != "draining" {
			return line("no model is loaded")(out)
		}
		return line("no model is loaded; the first request loads one")(out)
	}
	t := newTable(out, "MODEL", "MEMORY", "SLOTS", "RUNNING", "QUEUED", "KV TOKENS", "RESIDENT", "UNLOADS")
	for _, m := range s.Models {
		unloads := "never"
		if !m.Expires.IsZero() {
			unloads = humanize.Time(m.Expires)
		}
		t.row(m.Name, humanize.IBytes(uint64(m.MemoryBytes)), fmt.Sprint(m.Slots), fmt.Sprint(m.Running), fmt.Sprint(m.Queued),
			fmt.Sprintf("%d of %d", m.KVTokens, m.KVCells), fmt.Sprint(m.Resident), strings.TrimSpace(unloads))
	}
	if err := t.flush(); err != nil {
		return err
	}
	for _, m := range s.Models {
		if plan := m.Plan(); plan != "" && !slices.ContainsFunc(s.Pipelines, func(p *api.Pipeline) bool { return p.Model == m.Name }) {
			io.WriteString(out, wrapLines(printable(m.Name+": "+plan)+"\n", terminalWidth(out)))
		}
	}
	return nil
}

// printFindings keeps each finding on one line, except on a terminal.
func printFindings(out io.Writer, s node.Status) {
	all := findings(s)
	for _, finding := range all {
		io.WriteString(out, wrapLines(printable(finding)+"\n", terminalWidth(out)))
	}
	if len(all) > 0 {
		fmt.Fprintln(out)
	}
}

func printGPUs(out io.Writer, s node.Status) {
	for _, d := range s.Devices {
		if d.Kind == "gpu" || d.Kind == "igpu" {
			fmt.Fprintf(out, "GPU: %s (%s), %s\n", d.Description, d.Name, humanize.IBytes(uint64(d.TotalBytes)))
		}
	}
}

// printEngine prints nothing for a node that has only the embedded engine.
func printEngine(out io.Writer, s node.Status) {
	if s.Engine.Stock != "" {
		fmt.Fprintf(out, "engine: %s in %s; default: %s\n", s.Engine.Stock, s.Engine.Dir, s.Engine.Default)
		for i, b := range s.Engine.Builds {
			if i > 0 {
				fmt.Fprintf(out, "engine for newer models: %s in %s\n", b.Name, b.Dir)
			}
		}
		for _, m := range s.Models {
			if m.Engine != s.Engine.Default {
				fmt.Fprintf(out, "engine of %s: %s\n", m.Name, m.Engine)
			}
		}
	}
}

// splitName is what a plan with a mode is called.
func splitName[S ~string](mode S) string {
	if mode == "" {
		return "pipeline"
	}
	return string(mode) + " group"
}

func printPipelines(out io.Writer, s node.Status) error {
	for _, p := range s.Pipelines {
		fmt.Fprintf(out, "%s of %s: %s, led by %s, %d × %d tokens\n%s\n", splitName(p.Mode), p.Model, p.State, p.Head, p.Slots, p.Context, p.Reason)
		if p.MeasuredRate > 0 {
			fmt.Fprintf(out, "measured: %.1f tokens/s\n", p.MeasuredRate)
		}
		t := newTable(out, "STAGE", "NODE", "LAYERS", "DEVICE", "WEIGHTS", "MEMORY")
		for i, st := range p.Stages {
			device, weights, memory := st.Device, humanize.IBytes(uint64(st.WeightBytes)), humanize.IBytes(uint64(st.MemoryBytes))
			if st.Device == "" {
				device, weights, memory = "-", "loading", "-"
			}
			if st.FetchedBytes < st.FetchBytes {
				weights = fmt.Sprintf("fetched %s of %s", humanize.IBytes(uint64(st.FetchedBytes)), humanize.IBytes(uint64(st.FetchBytes)))
			}
			layers := fmt.Sprintf("%d-%d", st.FirstLayer, st.LastLayer)
			if st.Share > 0 {
				layers = fmt.Sprintf("%.0f %% of %s", 100*st.Share, layers)
			}
			t.row(fmt.Sprint(i+1), st.Node, layers, device, weights, memory)
		}
		if err := t.flush(); err != nil {
			return err
		}
		fmt.Fprintln(out)
	}
	return nil
}
