package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"tandem/internal/units"
	"tandem/node"
	"tandem/node/api"
)

func (a *app) recommendCommand() *cobra.Command {
	var memory []string
	var asJSON bool
	cmd := &cobra.Command{Use: "recommend", Short: "List the best models that this cluster can run", Args: noArgs,
		Long: "recommend chooses models for chat, coding agents, vision and embeddings from a built-in catalog,\n" +
			"for the running cluster, or for this machine if no node is running. It downloads nothing.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, _, err := a.config()
			if err != nil {
				return err
			}
			r, err := recommendations(cmd.Context(), c, memory)
			if _, bad := errors.AsType[*node.MemoryError](err); bad {
				return usageError{err}
			} else if err != nil {
				return err
			}
			if asJSON {
				return printJSON(a.env.Out, r)
			}
			return printRecommendations(a.env.Out, r)
		}}
	cmd.Flags().StringArrayVar(&memory, "memory", nil, "plan for another machine: its GPU memory (24GiB), ram=16GiB, unified=128GiB or gpu=12GiB,ram=32GiB; repeat for a cluster")
	return jsonFlag(cmd, &asJSON)
}

func recommendations(ctx context.Context, c node.Config, memory []string) (r node.Recommendations, err error) {
	if len(memory) == 0 {
		if err := newClient(c).get(ctx, "/admin/recommend", &r); !noNodeHere(err) {
			return r, err
		}
	}
	return node.Recommend(ctx, c, memory)
}

func printRecommendations(out io.Writer, r node.Recommendations) error {
	rate := func(m node.Suggestion, v float64) string {
		if v == 0 || !m.Measured {
			return "-"
		}
		return humanize.Commaf(v)
	}
	t := newTable(out, "FOR", "MODEL", "DOWNLOAD", "CONTEXT", "PREFILL/S", "DECODE/S", "NODES")
	for _, m := range r.Models {
		use, size := strings.Join(m.Uses, ", "), units.Bytes(m.DownloadBytes)
		if m.Alternative {
			use += " (faster)"
		}
		if m.Installed {
			size = "done"
		}
		mode := ""
		if m.Mode != "" {
			mode = ", " + splitName(m.Mode)
		}
		t.row(use, m.Model, size, humanize.Comma(int64(m.Context)), rate(m, m.PrefillRate), rate(m, m.DecodeRate), strings.Join(m.Nodes, " + ")+" ("+m.Devices+mode+")")
	}
	if err := t.flush(); err != nil {
		return err
	}
	fmt.Fprintln(out)
	for _, note := range r.Notes {
		fmt.Fprintln(out, note)
	}
	if i := slices.IndexFunc(r.Models, func(m node.Suggestion) bool { return !m.Installed }); i >= 0 {
		fmt.Fprintln(out, "Download one with: tandem pull", r.Models[i].Model)
	}
	if slices.ContainsFunc(r.Models, func(m node.Suggestion) bool { return !m.Installed && m.PullOn != "" }) {
		fmt.Fprintln(out, "If a model runs on one other node, pull it there.")
	}
	return nil
}

// printFit says whether a model fits the running cluster, or this machine. It prints nothing if
// that cannot be found out: the pull reports what is wrong with a reference.
func (a *app) printFit(ctx context.Context, c node.Config, ref string) {
	var e node.Estimate
	err := newClient(c).post(ctx, "/admin/models/fit", map[string]string{"model": ref}, &e)
	if noNodeHere(err) {
		e, err = node.Fit(ctx, c, ref)
	}
	if err == nil {
		fmt.Fprintln(a.env.Err, printable(e.Summary))
	}
	if _, runnerUp, found := strings.Cut(e.Layout, "not chosen: "); err == nil && found {
		fmt.Fprintln(a.env.Err, printable("not chosen: "+runnerUp))
	}
}

// printFitOfFile is printFit after an import. A node with another data directory would look for
// the name in a registry, so it is not asked.
func (a *app) printFitOfFile(ctx context.Context, c node.Config, ref string) {
	if !node.IsPath(ref) {
		return
	}
	name := node.ModelName(ref)
	listed, _ := a.models(ctx, c) // without the list, nothing is printed
	if slices.ContainsFunc(listed, func(m api.Model) bool { return strings.EqualFold(strings.TrimSuffix(m.Name, ":latest"), name) }) {
		a.printFit(ctx, c, name)
	}
}
