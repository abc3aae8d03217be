package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tandem/node"
)

// aliasCommand is `models alias`.
func (a *app) aliasCommand() *cobra.Command {
	var asJSON bool
	var wait time.Duration
	cmd := &cobra.Command{Use: "alias [NAME MODEL...]", Short: "Give a name to a model and its fallbacks, or list such names",
		Long: "A request for NAME goes to the first MODEL that is available, and its response names that model.\n" +
			"An alias replaces the earlier one of its name. Without arguments, the command lists the aliases.",
		Example: "  tandem models alias coder qwen3:30b qwen3:4b --wait 20s",
		Args: func(cmd *cobra.Command, args []string) error {
			if lists := len(args) == 0 && !cmd.Flags().Changed("wait"); lists {
				return nil
			}
			return exactArgs(2, max(len(args), 2), "a name, and then its models in order of preference")(cmd, args)
		},
		ValidArgsFunction: func(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
			if len(args) == 0 {
				return a.completeAliases(cmd, args, prefix)
			}
			return a.completeModels(cmd, nil, prefix)
		}}
	cmd.RunE = a.adminRun(&asJSON, func(ctx context.Context, c *client, args []string) (any, func(io.Writer) error, error) {
		if len(args) == 0 {
			list, err := listAliases(ctx, c)
			return list, func(w io.Writer) error { return printAliases(w, list) }, err
		}
		var set node.AliasStatus
		err := c.post(ctx, "/admin/models/alias", map[string]any{"name": args[0], "models": args[1:], "wait_seconds": wait.Seconds()}, &set)
		return set, func(w io.Writer) error { return printAliases(w, []node.AliasStatus{set}) }, err
	})
	cmd.Flags().DurationVar(&wait, "wait", 0, "also fall back if waking, loading and queueing are expected to take longer than this (default: no limit)")
	return jsonFlag(cmd, &asJSON)
}

// unaliasCommand is `models unalias`.
func (a *app) unaliasCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{Use: "unalias NAME", Short: "Remove an alias, but not its models", Args: exactArgs(1, 1, "one alias"), ValidArgsFunction: a.completeAliases,
		RunE: a.adminRun(&asJSON, func(ctx context.Context, c *client, args []string) (any, func(io.Writer) error, error) {
			var result map[string]string
			err := c.post(ctx, "/admin/models/unalias", map[string]any{"name": args[0]}, &result)
			return result, line("%s is no longer an alias", args[0]), err
		})}
	return jsonFlag(cmd, &asJSON)
}

func listAliases(ctx context.Context, c *client) ([]node.AliasStatus, error) {
	var list struct{ Aliases []node.AliasStatus }
	err := c.get(ctx, "/admin/models/alias", &list)
	return list.Aliases, err
}

func printAliases(w io.Writer, list []node.AliasStatus) error {
	t := newTable(w, "ALIAS", "MODELS", "WAIT", "NOW")
	var notes []string
	for _, s := range list {
		wait, now := "any", s.Current
		if s.WaitSeconds > 0 {
			wait = fmt.Sprintf("%g s", s.WaitSeconds)
		}
		if s.Problem != "" {
			now = "none"
		}
		t.row(s.Name, strings.Join(s.Models, ", "), wait, now)
		if len(s.Dropped) > 0 {
			notes = append(notes, fmt.Sprintf("%s no longer has %s\n", s.Name, strings.Join(s.Dropped, ", ")))
		}
		if why := cmp.Or(s.Problem, s.Reason); why != "" {
			notes = append(notes, fmt.Sprintf("%s skips %s\n", s.Name, why))
		}
	}
	if err := t.flush(); err != nil {
		return err
	}
	_, err := io.WriteString(w, strings.Join(notes, ""))
	return err
}
