package cli

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tandem/internal/netpath"
	"tandem/node"
	"tandem/node/api"
)

func (a *app) drainCommand() *cobra.Command {
	var asJSON, undo bool
	var wait time.Duration
	cmd := &cobra.Command{Use: "drain [NODE]", Short: "Stop routing new requests to a node; running requests finish", Args: exactArgs(0, 1, "NODE, or nothing"), ValidArgsFunction: a.completeNodes,
		RunE: a.adminRun(&asJSON, func(ctx context.Context, c *client, args []string) (any, func(io.Writer) error, error) {
			var d node.Draining
			if wait < 0 || wait > 0 && undo {
				return nil, nil, usageError{fmt.Errorf("--wait: %v; allowed: a positive duration, without --undo", wait)}
			}
			t, err := findTarget(ctx, c, args)
			if err != nil {
				return nil, nil, err
			}
			if err := c.post(ctx, t.path("/admin/cluster/drain"), map[string]any{"on": !undo}, &d); err != nil {
				return nil, nil, err
			}
			if wait > 0 {
				if err := awaitIdle(ctx, c, t, &d, wait); err != nil {
					return nil, nil, err
				}
			}
			words := line("%s is draining; %d requests are still running. Resume with `tandem drain%s --undo`", t.subject(), d.Running, t.argument())
			if undo {
				words = line("%s accepts requests again", t.subject())
			}
			return d, words, nil
		})}
	cmd.Flags().BoolVar(&undo, "undo", false, "accept requests again")
	cmd.Flags().DurationVar(&wait, "wait", 0, "wait this long at most until no request runs on the node, and fail if some still do")
	return jsonFlag(cmd, &asJSON)
}

// awaitIdle polls a draining node until d.Running is 0.
func awaitIdle(ctx context.Context, c *client, t target, d *node.Draining, limit time.Duration) error {
	ctx, cancel := context.WithTimeoutCause(ctx, limit, errors.New("--wait has passed"))
	defer cancel()
	tick := time.NewTicker(250 * time.Millisecond)
	defer tick.Stop()
	for d.Running > 0 {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return fmt.Errorf("%s is draining, and %d requests are still running: %w", t.subject(), d.Running, context.Cause(ctx))
		}
		var s node.Status
		if err := c.get(ctx, t.path("/admin/status"), &s); err == nil {
			d.Running = int64(s.OpenStreams)
		} else if ctx.Err() == nil {
			return err
		}
	}
	return nil
}

// clusterCommand is `cluster` with its subcommands, all of which talk to the running
// node.
func (a *app) clusterCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{Use: "cluster", Short: "Show and change cluster-wide state", Args: noArgs,
		RunE: a.adminRun(&asJSON, func(ctx context.Context, c *client, _ []string) (any, func(io.Writer) error, error) {
			var agreed node.Agreed
			if err := c.get(ctx, "/admin/cluster/settings", &agreed); err != nil {
				return nil, nil, err
			}
			leader := agreed.Leader.Short()
			if terminalWidth(a.env.Out) > 0 {
				if t, err := findTarget(ctx, c, []string{string(agreed.Leader)}); err == nil {
					leader = t.name
				}
			}
			return agreed, func(w io.Writer) error { return printAgreed(w, agreed, leader) }, nil
		})}
	jsonFlag(cmd, &asJSON)
	cmd.AddCommand(a.clusterPlanCommand(), a.clusterSetCommand(), a.clusterRemoveCommand(), a.clusterRecoverCommand(), a.clusterRotateCommand())
	return cmd
}

func (a *app) clusterSetCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{Use: "set NAME VALUE", Short: "Change a cluster-wide setting", Args: exactArgs(2, 2, "NAME VALUE"),
		Long: "`tandem cluster` lists the settings with their current and allowed values.",
		RunE: a.adminRun(&asJSON, func(ctx context.Context, c *client, args []string) (any, func(io.Writer) error, error) {
			var agreed node.Agreed
			if err := c.post(ctx, "/admin/cluster/settings", map[string]any{"name": args[0], "value": args[1]}, &agreed); err != nil {
				return nil, nil, err
			}
			if len(agreed.Problems) > 0 {
				return agreed, line("%s is %s in cluster %s\n%s", args[0], args[1], agreed.Cluster, strings.Join(agreed.Problems, "\n")), nil
			}
			if agreed.Note != "" {
				return agreed, line("%s is %s on all nodes\n%s", args[0], args[1], agreed.Note), nil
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
	cmd := &cobra.Command{Use: "recover", Short: "Reset the node to a single-node cluster after permanent loss of quorum", Args: noArgs,
		Long: "Without quorum the remaining nodes serve requests, but cluster state cannot change.\n" +
			"If the missing voters will not return, this makes the node the only voter. Nodes that do return rejoin it.",
		RunE: a.adminRun(&asJSON, func(ctx context.Context, c *client, _ []string) (any, func(io.Writer) error, error) {
			var agreed node.Agreed
			if err := c.get(ctx, "/admin/cluster/settings", &agreed); err != nil {
				return nil, nil, err
			}
			if agreed.Reason != "" {
				fmt.Fprintln(a.env.Err, agreed.Reason)
			}
			if !yes && !a.confirm(ctx, "Missing nodes that are still running will lose their later changes to cluster state. Reset this node to a single-node cluster?") {
				return nil, nil, errors.New("nothing was changed; `--yes` skips the confirmation")
			}
			if err := c.post(ctx, "/admin/cluster/recover", map[string]any{}, &agreed); err != nil {
				return nil, nil, err
			}
			return agreed, line("the node is now a single-node cluster; others rejoin when they return"), nil
		})}
	cmd.Flags().BoolVarP(&yes, "yes", "y", false, "skip the confirmation")
	return jsonFlag(cmd, &asJSON)
}

func (a *app) clusterRotateCommand() *cobra.Command {
	var asJSON, leaveOut bool
	var acceptOld time.Duration
	cmd := &cobra.Command{Use: "rotate-secret", Short: "Rotate the cluster secret without downtime", Args: noArgs,
		Long: "Requests and the prefix cache are unaffected. The old secret is rejected a few seconds after all nodes have the new one.\n" +
			"Nodes that are away are named as pending, and get it when they return; until then the old one is accepted from them.\n" +
			"If the old secret has leaked, use --leave-out, or limit the wait with --accept-old.\n" +
			"On nodes that took part, settings that still hold the old secret (NODE_SECRET, --secret-file) keep working.",
		RunE: a.adminRun(&asJSON, func(ctx context.Context, c *client, _ []string) (any, func(io.Writer) error, error) {
			var changed node.SecretChanged
			if err := c.post(ctx, "/admin/cluster/secret", map[string]any{"accept_old_seconds": int(acceptOld.Seconds()), "leave_out": leaveOut}, &changed); err != nil {
				return nil, nil, err
			}
			return changed, func(w io.Writer) error { return printSecretChanged(w, changed) }, nil
		})}
	cmd.Flags().DurationVar(&acceptOld, "accept-old", 0, "how long nodes that are away may return with the old secret and receive the new one")
	cmd.Flags().BoolVar(&leaveOut, "leave-out", false, "do not wait for nodes that are away; they need the new secret set manually")
	return jsonFlag(cmd, &asJSON)
}

func printSecretChanged(w io.Writer, c node.SecretChanged) error {
	fmt.Fprintf(w, "the cluster has a new secret (key %s): %s\n", c.Key, strings.Join(c.Nodes, ", "))
	state, expiry := "not updated", "the old secret expires at about "+c.OldUntil.Local().Format(time.DateTime)
	if c.Pending {
		state = "pending"
		expiry = fmt.Sprintf("the old secret is accepted from the pending nodes until they have returned and got the new one, for at most %d days; `tandem cluster remove NODE` ends the wait",
			api.MaxAcceptOld/(24*time.Hour))
	}
	for _, away := range c.Away {
		fmt.Fprintf(w, "%s: %s\n", state, away)
	}
	fmt.Fprintln(w, expiry)
	if c.OldAPIKey != "" {
		fmt.Fprintf(w, "the API key was also rotated and is in %s. The old key and its client key can use models until `tandem keys revoke %s`\n", c.APIKey, c.OldAPIKey)
	}
	if c.HTTPS {
		fmt.Fprintln(w, "nodes with --tls auto now have a new certificate authority: run `tandem tls export` on one of them, and replace the old certificate on each client")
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

func printAgreed(out io.Writer, a node.Agreed, leader string) error {
	if a.Quorum {
		fmt.Fprintf(out, "cluster %s, led by %s\n\n", a.Cluster, leader)
	} else {
		fmt.Fprintf(out, "cluster %s is read-only: %s\n\n", a.Cluster, a.Reason)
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
			to = "all nodes, including those that join later"
		}
		fmt.Fprintf(out, "model %s is assigned to %s\n", m.Name, to)
	}
	if a.Pins > 0 {
		fmt.Fprintf(out, "prefixes pinned on all nodes: %d\n", a.Pins)
	}
	for _, p := range a.Problems {
		fmt.Fprintln(out, p)
	}
	return nil
}

// printMembers prints nothing for a node that is alone.
func printMembers(out io.Writer, s node.Status) error {
	if len(s.Cluster.Members) < 2 {
		return nil
	}
	links := map[string]node.PeerLink{}
	for _, l := range s.Cluster.Links {
		links[l.ID] = l
	}
	head := []string{"NODE", "STATE", "ROLE", "ADDRESS", "LINK", "LEADER"}
	if slices.ContainsFunc(s.Cluster.Members, func(m node.Member) bool { return m.Version != "" && m.Version != s.Node.Version }) {
		head = append(head, "VERSION")
	}
	t := newTable(out, head...)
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
		row := []string{m.Name, m.State, m.Role, m.Addr, link, leads, orDash(m.Version)}
		t.row(row[:len(head)]...)
	}
	if err := t.flush(); err != nil {
		return err
	}
	for _, m := range s.Cluster.Members {
		if len(m.GPUs) > 0 {
			fmt.Fprintln(out, printable(m.Name+" has "+cardsInWords(m)))
		}
	}
	for _, text := range networksInWords(s, 0) {
		fmt.Fprintln(out, text)
	}
	return line("")(out)
}

// networksInWords names the network to each connected peer that lists at least so many paths.
func networksInWords(s node.Status, pathsMin int) (sentences []string) {
	for _, m := range s.Cluster.Members {
		for _, l := range s.Cluster.Links {
			if l.ID == m.ID && l.Transport != "" && l.Network != "" && len(l.Paths) >= pathsMin {
				sentences = append(sentences, printable("Data for "+m.Name+" takes "+netpath.InWords(l.Network, l.Paths)+"."))
			}
		}
	}
	return sentences
}
