package cli

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tandem/node"
)

func (a *app) drainCommand() *cobra.Command {
	var asJSON, undo bool
	cmd := &cobra.Command{Use: "drain", Short: "Give the node no new work; what runs goes on to its end", Args: noArgs,
		RunE: a.adminRun(&asJSON, func(ctx context.Context, c *client, _ []string) (any, func(io.Writer) error, error) {
			var d node.Draining
			if err := c.post(ctx, "/admin/cluster/drain", map[string]any{"on": !undo}, &d); err != nil {
				return nil, nil, err
			}
			words := line("the node gets no new work; %d requests still run. `tandem drain --undo` ends this", d.Running)
			if undo {
				words = line("the node gets work again")
			}
			return d, words, nil
		})}
	cmd.Flags().BoolVar(&undo, "undo", false, "give it work again")
	return jsonFlag(cmd, &asJSON)
}

// clusterCommand is `cluster` with its subcommands, all of which talk to the running
// node.
func (a *app) clusterCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{Use: "cluster", Short: "Show and change what the nodes have agreed on", Args: noArgs,
		RunE: a.adminRun(&asJSON, func(ctx context.Context, c *client, _ []string) (any, func(io.Writer) error, error) {
			var agreed node.Agreed
			if err := c.get(ctx, "/admin/cluster/settings", &agreed); err != nil {
				return nil, nil, err
			}
			return agreed, func(w io.Writer) error { return printAgreed(w, agreed) }, nil
		})}
	jsonFlag(cmd, &asJSON)
	cmd.AddCommand(a.clusterPlanCommand(), a.clusterSetCommand(), a.clusterRemoveCommand(), a.clusterRecoverCommand(), a.clusterRotateCommand())
	return cmd
}

func (a *app) clusterSetCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{Use: "set NAME VALUE", Short: "Change a setting of all nodes", Args: exactArgs(2, 2, "NAME VALUE"),
		Long: "`tandem cluster` lists the settings, their values and what is allowed.",
		RunE: a.adminRun(&asJSON, func(ctx context.Context, c *client, args []string) (any, func(io.Writer) error, error) {
			var agreed node.Agreed
			if err := c.post(ctx, "/admin/cluster/settings", map[string]any{"name": args[0], "value": args[1]}, &agreed); err != nil {
				return nil, nil, err
			}
			if len(agreed.Problems) > 0 {
				return agreed, line("%s is %s in cluster %s\n%s", args[0], args[1], agreed.Cluster, strings.Join(agreed.Problems, "\n")), nil
			}
			return agreed, line("%s is %s on all nodes", args[0], args[1]), nil
		})}
	return jsonFlag(cmd, &asJSON)
}

func (a *app) clusterRemoveCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{Use: "remove NODE", Short: "Remove a stopped or failed node that will not return", Args: exactArgs(1, 1, "the name or id of a node"),
		Long: "In a cluster of three voters a stopped node keeps its vote, so that any two nodes have quorum.\n" +
			"This takes the vote away. It needs quorum; a node that is started again rejoins.",
		RunE: a.adminRun(&asJSON, func(ctx context.Context, c *client, args []string) (any, func(io.Writer) error, error) {
			var result struct {
				node.Removed
				Warning string `json:"warning"`
			}
			if err := c.post(ctx, "/admin/cluster/remove", map[string]any{"node": args[0]}, &result); err != nil {
				return nil, nil, err
			}
			if result.Warning != "" {
				return nil, nil, errors.New(result.Warning)
			}
			return result.Removed, line("removed %s", args[0]), nil
		})}
	return jsonFlag(cmd, &asJSON)
}

func (a *app) clusterRecoverCommand() *cobra.Command {
	var asJSON, yes bool
	cmd := &cobra.Command{Use: "recover", Short: "Make the node a cluster of one, after a majority was lost for good", Args: noArgs,
		Long: "While most voters are gone the nodes that are left answer requests, but nothing can be agreed on.\n" +
			"If those voters will not come back, this makes the node the only voter. Others join it anew when they return.",
		RunE: a.adminRun(&asJSON, func(ctx context.Context, c *client, _ []string) (any, func(io.Writer) error, error) {
			var agreed node.Agreed
			if err := c.get(ctx, "/admin/cluster/settings", &agreed); err != nil {
				return nil, nil, err
			}
			if agreed.Reason != "" {
				fmt.Fprintln(a.env.Err, agreed.Reason)
			}
			if !yes && !a.confirm(ctx, "Missing nodes that still run lose what they agree on from now on. Make this node a cluster of one?") {
				return nil, nil, errors.New("nothing was changed; `--yes` does it without a question")
			}
			if err := c.post(ctx, "/admin/cluster/recover", map[string]any{}, &agreed); err != nil {
				return nil, nil, err
			}
			return agreed, line("the node is a cluster of one; others join it when they return"), nil
		})}
	cmd.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask first")
	return jsonFlag(cmd, &asJSON)
}

func (a *app) clusterRotateCommand() *cobra.Command {
	var asJSON, leaveOut bool
	var acceptOld time.Duration
	cmd := &cobra.Command{Use: "rotate-secret", Short: "Give all nodes a new cluster secret while they run", Args: noArgs,
		Long: "Requests go on, and kept KV stays. The old secret is refused some seconds after all nodes have the new one.\n" +
			"A node that is off meanwhile has to be given the new one by hand, or finds its way back within --accept-old.\n" +
			"Settings that still name the old one (NODE_SECRET, --secret-file) go on working on nodes that were there.",
		RunE: a.adminRun(&asJSON, func(ctx context.Context, c *client, _ []string) (any, func(io.Writer) error, error) {
			var changed node.SecretChanged
			if err := c.post(ctx, "/admin/cluster/secret", map[string]any{"accept_old_seconds": int(acceptOld.Seconds()), "leave_out": leaveOut}, &changed); err != nil {
				return nil, nil, err
			}
			return changed, func(w io.Writer) error { return printSecretChanged(w, changed) }, nil
		})}
	cmd.Flags().DurationVar(&acceptOld, "accept-old", 0, "how long nodes with the old secret may come back and are given the new one; so may whoever else has it")
	cmd.Flags().BoolVar(&leaveOut, "leave-out", false, "go on although nodes are away, which then need the new secret by hand")
	return jsonFlag(cmd, &asJSON)
}

func printSecretChanged(w io.Writer, c node.SecretChanged) error {
	fmt.Fprintf(w, "the cluster has a new secret (key %s): %s\n", c.Key, strings.Join(c.Nodes, ", "))
	for _, away := range c.Away {
		fmt.Fprintf(w, "without it: %s\n", away)
	}
	fmt.Fprintf(w, "the old one is refused from about %s on\n", c.OldUntil.Local().Format(time.DateTime))
	if c.OldAPIKey != "" {
		fmt.Fprintf(w, "the API key is new, too: it is in %s. Programs with the old one still get answers, until `tandem keys revoke %s`\n", c.APIKey, c.OldAPIKey)
	}
	_, err := fmt.Fprintf(w, "nodes that join from now on need the new secret; it is in %s\n", c.File)
	return err
}

// confirm asks a question; only a yes is one.
func (a *app) confirm(ctx context.Context, question string) bool {
	fmt.Fprint(a.env.Err, question+" [y/N] ")
	answer, _ := readUntil(ctx, func() (string, error) {
		return bufio.NewReader(io.LimitReader(a.env.In, 64)).ReadString('\n')
	})
	answer = strings.ToLower(strings.TrimSpace(answer))
	return answer == "y" || answer == "yes"
}

func printAgreed(out io.Writer, a node.Agreed) error {
	if a.Quorum {
		fmt.Fprintf(out, "cluster %s, led by %s\n\n", a.Cluster, a.Leader.Short())
	} else {
		fmt.Fprintf(out, "cluster %s cannot change anything: %s\n\n", a.Cluster, a.Reason)
	}
	t := newTable(out, "SETTING", "VALUE", "DEFAULT", "ALLOWED")
	for _, s := range a.Settings {
		t.row(s.Name, s.Value, s.Default, s.Allowed)
	}
	if err := t.flush(); err != nil {
		return err
	}
	for _, m := range a.Models {
		to := strings.Join(m.Nodes, ", ")
		if m.All {
			to = "all nodes, also those that join later"
		}
		fmt.Fprintf(out, "model %s is for %s\n", m.Name, to)
	}
	if a.Pins > 0 {
		fmt.Fprintf(out, "prefixes whose KV is pinned on all nodes: %d\n", a.Pins)
	}
	for _, p := range a.Problems {
		fmt.Fprintln(out, p)
	}
	return nil
}

// printCluster shows the nodes, if there are several, and what is wrong between them. One
// that is refused by others, or cannot find them, is alone.
func printCluster(out io.Writer, s node.Status) error {
	alone := len(s.Cluster.Members) < 2
	if alone && s.Cluster.Quorum && len(s.Cluster.Problems) == 0 {
		return nil
	}
	if !alone {
		if err := printMembers(out, s); err != nil {
			return err
		}
	}
	if !s.Cluster.Quorum {
		fmt.Fprintf(out, "nothing can be changed: %s\n", s.Cluster.Reason)
	}
	for _, p := range s.Cluster.Problems {
		fmt.Fprintln(out, p)
	}
	_, err := fmt.Fprintln(out)
	return err
}

func printMembers(out io.Writer, s node.Status) error {
	links := map[string]node.PeerLink{}
	for _, l := range s.Cluster.Links {
		links[l.ID] = l
	}
	t := newTable(out, "NODE", "STATE", "ROLE", "ADDRESS", "LINK", "LEADS")
	for _, m := range s.Cluster.Members {
		link, leads := "", ""
		if l, ok := links[m.ID]; ok && l.Transport != "" {
			link = fmt.Sprintf("%s, %.1f ms", l.Transport, l.RTTMs)
		} else if m.ID == s.Node.ID {
			link = "this node"
		}
		if m.ID == s.Cluster.Leader {
			leads = "yes"
		}
		t.row(m.Name, m.State, m.Role, m.Addr, link, leads)
	}
	return t.flush()
}
