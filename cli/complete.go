package cli

import (
	"context"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tandem/node"
	"tandem/node/api"
)

// completionTime bounds what a shell waits for when a person presses Tab.
const completionTime = 2 * time.Second

// completeFlags lets shells complete the values of settings that have a few.
func completeFlags(root *cobra.Command) {
	for _, f := range node.Flags() {
		values := strings.Split(f.Arg, "|")
		if len(values) < 2 {
			if f.Arg == "DIR" {
				_ = root.MarkPersistentFlagDirname(f.Name) // it exists
			}
			continue
		}
		_ = root.RegisterFlagCompletionFunc(f.Name, cobra.FixedCompletions(values, cobra.ShellCompDirectiveNoFileComp))
	}
}

// completeFirst completes the first argument with the names that list finds. A failure, such as
// no running node, means no names.
func (a *app) completeFirst(cmd *cobra.Command, args []string, list func(context.Context, node.Config) []string) ([]string, cobra.ShellCompDirective) {
	c, _, err := a.config()
	if err != nil || len(args) > 0 {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	ctx, cancel := context.WithTimeout(cmd.Context(), completionTime)
	defer cancel()
	return list(ctx, c), cobra.ShellCompDirectiveNoFileComp
}

func (a *app) completeModels(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
	return a.completeFirst(cmd, args, func(ctx context.Context, c node.Config) (names []string) {
		list, _ := a.models(ctx, c)
		for _, m := range list {
			names = append(names, m.Name)
		}
		return names
	})
}

func (a *app) completeAliases(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
	return a.completeFirst(cmd, args, func(ctx context.Context, c node.Config) (names []string) {
		list, _ := listAliases(ctx, newClient(c))
		for _, s := range list {
			names = append(names, s.Name)
		}
		return names
	})
}

func (a *app) completeKeys(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
	return a.completeFirst(cmd, args, func(ctx context.Context, c node.Config) (names []string) {
		var list struct {
			Keys []api.KeyInfo `json:"keys"`
		}
		_ = newClient(c).get(ctx, "/admin/keys", &list)
		for _, k := range list.Keys {
			if k.Name != "" {
				names = append(names, k.Name)
			}
		}
		return names
	})
}

func (a *app) completeNodes(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
	return a.completeFirst(cmd, args, func(ctx context.Context, c node.Config) (names []string) {
		var s node.Status
		_ = newClient(c).get(ctx, "/admin/status", &s)
		for _, m := range s.Cluster.Members {
			names = append(names, m.Name)
		}
		return names
	})
}
