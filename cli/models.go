package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"tandem/internal/progress"
	"tandem/node"
	"tandem/node/api"
	"tandem/node/models"
)

// cancelTimeout bounds how long Ctrl-C waits for the node.
const cancelTimeout = 3 * time.Second

func (a *app) pullCommand() *cobra.Command {
	var all, asJSON bool
	cmd := &cobra.Command{Use: "pull REF", Short: "Download or import a model: name:tag, hf.co/org/repo[:quant], an https URL, a .gguf file, a safetensors directory",
		Long: "Download or import a model: name:tag, hf.co/org/repo[:quant], an https URL, a .gguf file, a safetensors directory.\n" +
			"A running node does the download, and finishes it if the terminal is closed. Ctrl-C cancels it; the next pull resumes.\n" +
			"Pulling a model again updates it on all nodes. Those that are away are named, and follow when they return.",
		Args: exactArgs(1, 1, "one model reference"),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, _, err := a.config()
			if err != nil {
				return err
			}
			p := newProgress(a.env)
			defer p.close()
			show := p.show
			if asJSON {
				show = a.showJSON
			}
			here, name := node.IsPath(args[0]), args[0]
			if here {
				name = models.FileName(args[0])
				if _, err := os.Stat(args[0]); errors.Is(err, os.ErrNotExist) && !strings.HasPrefix(args[0], "~") {
					return fmt.Errorf("%s does not exist on this machine; give the path of a .gguf file or a safetensors directory, or a name from `tandem recommend`", args[0])
				}
			}
			if !here && !asJSON {
				a.printFit(cmd.Context(), c, args[0])
			}
			if here && a.besideSystemService() {
				here = false
				err = uploadModel(cmd.Context(), newClient(c), args[0], show)
			} else if !here {
				err = a.pullThroughNode(cmd.Context(), c, args[0], all, show)
				here = noNodeHere(err)
			}
			if here {
				err = a.withLibrary(c, func(l api.Library) error { return l.Pull(cmd.Context(), args[0], show) })
			}
			if err == nil && here && !asJSON {
				p.close()
				fmt.Fprintf(a.env.Err, "%s is in %s, for nodes with this --data-dir\n", name, cmp.Or(c.ModelsDir, c.DataDir))
				a.printFitOfFile(cmd.Context(), c, args[0])
			}
			if err != nil || !all {
				return err
			}
			return a.spread(cmd.Context(), c, name, asJSON)
		}}
	cmd.Flags().BoolVar(&all, "all", false, "pull on all nodes, including those that join later")
	return withUsage(jsonFlag(cmd, &asJSON), "json", "print progress as JSON, one object per line")
}

// showJSON prints progress for programs.
func (a *app) showJSON(p api.PullProgress) {
	_ = json.NewEncoder(a.env.Out).Encode(struct {
		Status    string `json:"status"`
		Digest    string `json:"digest,omitempty"`
		Total     int64  `json:"total,omitempty"`
		Completed int64  `json:"completed,omitempty"`
	}{p.Status, p.Digest, p.Total, p.Completed}) // a reader that is gone ends the command by itself
}

// spread gives a model of the running node to all others.
func (a *app) spread(ctx context.Context, c node.Config, model string, asJSON bool) error {
	var to []node.SpreadTo
	if err := newClient(c).post(ctx, "/admin/cluster/spread", map[string]any{"model": model}, &to); err != nil {
		return err
	}
	return a.printSpread(to, asJSON, func(t node.SpreadTo) string { return fmt.Sprintf("pulled in %.1f s", t.Seconds) }, "pull failed")
}

// printSpread tells how it went on each node.
func (a *app) printSpread(to []node.SpreadTo, asJSON bool, well func(node.SpreadTo) string, failure string) error {
	failed := 0
	for _, t := range to {
		if t.Error != "" {
			failed++
		}
		if asJSON {
			if err := json.NewEncoder(a.env.Out).Encode(t); err != nil {
				return err
			}
			continue
		}
		switch {
		case t.Warning != "":
			fmt.Fprintln(a.env.Err, t.Warning)
		case t.Error != "":
			fmt.Fprintf(a.env.Out, "%s: %s: %s\n", t.Node, failure, t.Error)
		default:
			fmt.Fprintf(a.env.Out, "%s: %s\n", t.Node, well(t))
		}
	}
	if failed > 0 {
		return fmt.Errorf("failed on %d of %d nodes", failed, len(to))
	}
	return nil
}

// pullThroughNode lets the running node download, so that it can serve the model
// at once. A path means a file of this machine, which only this process can read.
func (a *app) pullThroughNode(ctx context.Context, c node.Config, ref string, all bool, show func(api.PullProgress)) error {
	client := newClient(c)
	err := followPull(ctx, client, ref, all, show)
	if err != nil && ctx.Err() != nil {
		a.cancelPull(ctx, client, ref)
	}
	return err
}

// cancelPull ends an interrupted pull. A node refuses that if the pull has ended already, as it has
// with the connection to an older node.
func (a *app) cancelPull(ctx context.Context, c *client, ref string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cancelTimeout)
	defer cancel()
	resp, err := c.do(ctx, http.MethodDelete, "/api/pull", map[string]any{"model": ref})
	if err == nil {
		resp.Body.Close()
	}
	if _, unanswered := errors.AsType[*url.Error](err); unanswered {
		fmt.Fprintf(a.env.Err, "the node may still be pulling: %v\n", err)
	}
}

func followPull(ctx context.Context, c *client, ref string, all bool, show func(api.PullProgress)) error {
	body := map[string]any{"model": ref}
	if all {
		body["all"] = true
	}
	return followProgress(ctx, c, "/api/pull", body, show)
}

// followProgress posts to a route that responds like /api/pull.
func followProgress(ctx context.Context, c *client, path string, body any, show func(api.PullProgress)) error {
	resp, err := c.do(ctx, http.MethodPost, path, body)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	return lines(resp.Body, func(line []byte) error {
		var p struct {
			Status, Digest, Error string
			Total, Completed      int64
		}
		if err := json.Unmarshal(line, &p); err != nil {
			return err
		}
		if p.Error != "" {
			return errors.New(p.Error)
		}
		show(api.PullProgress{Status: p.Status, Digest: p.Digest, Total: p.Total, Completed: p.Completed})
		return nil
	})
}

// withLibrary opens the model store of the data folder without a node.
func (a *app) withLibrary(c node.Config, use func(api.Library) error) error {
	l, err := node.OpenLibrary(c)
	if err != nil {
		return err
	}
	return use(l)
}

// models are those that the running node can use, or those of this machine if none runs.
func (a *app) models(ctx context.Context, c node.Config) (models []api.Model, err error) {
	var list struct {
		Data []struct {
			api.Model
			ID      string
			Created int64  // seconds since 1970
			Context int    `json:"context_length"`
			Memory  int64  `json:"memory_bytes"`
			Target  string `json:"alias_for"`
		}
	}
	err = newClient(c).get(ctx, "/v1/models", &list)
	if noNodeHere(err) {
		return node.ListModels(ctx, c)
	}
	for _, m := range list.Data {
		m.Name, m.Modified, m.ContextLength, m.Model.Memory = m.ID, time.Unix(m.Created, 0), m.Context, m.Memory
		m.AliasFor = m.Target
		models = append(models, m.Model)
	}
	return models, err
}

func (a *app) modelsCommand() *cobra.Command {
	var asJSON, quiet bool
	cmd := &cobra.Command{Use: "models", Aliases: []string{"list", "ls"}, Short: "List the running node's models, or this machine's if no node is running", Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, _, err := a.config()
			if err != nil {
				return err
			}
			models, err := a.models(cmd.Context(), c)
			if err != nil {
				return err
			}
			switch {
			case asJSON:
				return printJSON(a.env.Out, models)
			case quiet:
				for _, m := range models {
					fmt.Fprintln(a.env.Out, m.Name)
				}
				return nil
			}
			t := newTable(a.env.Out, "NAME", "SIZE", "QUANT", "FAMILY", "CHANGED", "FROM")
			for _, m := range models {
				t.row(m.Name, humanize.IBytes(uint64(m.Size)), m.Quantization, m.Family, humanize.Time(m.Modified), m.Source)
			}
			return t.flush()
		}}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	cmd.Flags().BoolVarP(&quiet, "quiet", "q", false, "print names only")
	cmd.AddCommand(listAlias(cmd), a.pinModelCommand(), a.unpinModelCommand(), a.aliasCommand(), a.unaliasCommand(), a.templateCommand(), a.trashCommand(), a.restoreCommand())
	return cmd
}

// listAlias is a hidden `list` below a command that lists by itself.
func listAlias(parent *cobra.Command) *cobra.Command {
	cmd := &cobra.Command{Use: "list", Aliases: []string{"ls"}, Short: parent.Short, Hidden: true, Args: noArgs, RunE: parent.RunE}
	cmd.Flags().AddFlagSet(parent.Flags())
	return cmd
}

// transferDisplay shows a transfer: a bar on a terminal, and a line for every change of status elsewhere.
type transferDisplay struct {
	out       io.Writer
	line      *progress.Line // nil: there is no terminal
	transient bool           // steps without a size leave no line behind either
	status    string
}

func newProgress(env Env) *transferDisplay {
	return &transferDisplay{out: env.Err, line: progress.New(rawOutput(env.Err))}
}

func (p *transferDisplay) show(s api.PullProgress) {
	isNew := s.Status != p.status
	p.status = s.Status
	switch {
	case s.Total > 0 && p.line != nil:
		p.line.Bytes(s.Status, s.Completed, s.Total)
	case p.transient:
		p.line.Show(s.Status)
	case isNew:
		p.close()
		fmt.Fprintln(p.out, describe(s))
	}
}

func describe(s api.PullProgress) string {
	if s.Total > 0 {
		return fmt.Sprintf("%s (%s)", s.Status, humanize.IBytes(uint64(s.Total)))
	}
	return s.Status
}

func (p *transferDisplay) close() { p.line.Show("") }
