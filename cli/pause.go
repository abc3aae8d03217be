package cli

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tandem/node"
	"tandem/node/api"
)

const pausePath = "/admin/cluster/pause"

// target is the node that a command acts on. The zero value is the one that the command asks.
type target struct{ id, name string }

// path is where the asked node serves a route of the target.
func (t target) path(route string) string {
	if t.id == "" {
		return route
	}
	return "/admin/nodes/" + t.id + route
}

// subject begins a sentence about the target.
func (t target) subject() string {
	if t.id == "" {
		return "the node"
	}
	return t.name
}

// argument names the target in a suggested command.
func (t target) argument() string { return strings.TrimRight(" "+t.name, " ") }

// findTarget resolves the optional NODE argument: a name, or the beginning of an id.
func findTarget(ctx context.Context, c *client, args []string) (target, error) {
	if len(args) == 0 {
		return target{}, nil
	}
	var s node.Status
	if err := c.get(ctx, "/admin/status", &s); err != nil {
		return target{}, err
	}
	const shortID = 8
	var names []string
	var found []node.Member
	for _, m := range s.Cluster.Members {
		names = append(names, m.Name)
		if strings.EqualFold(m.Name, args[0]) || len(args[0]) >= shortID && strings.HasPrefix(m.ID, args[0]) {
			found = append(found, m)
		}
	}
	switch {
	case len(found) == 0:
		return target{}, usageError{fmt.Errorf("NODE: %.64q is not in the cluster; allowed: %s", args[0], strings.Join(names, ", "))}
	case len(found) > 1:
		return target{}, usageError{fmt.Errorf("NODE: %d nodes are called %s; give an id, such as %s or %s", len(found), args[0], found[0].ID, found[1].ID)}
	case isAway(found[0]):
		return target{}, fmt.Errorf("%s does not respond (state: %s); start or wake it, or run this command on that machine", found[0].Name, found[0].State)
	}
	return target{found[0].ID, found[0].Name}, nil
}

func isAway(m node.Member) bool {
	return slices.Contains([]string{"sleeping", "failed", "left"}, m.State)
}

// pauseArguments reads [NODE] [TIME]. A lone argument of digits and a unit is a time.
func pauseArguments(args []string) (nodeArg []string, length time.Duration, err error) {
	if len(args) == 0 {
		return nil, 0, nil
	}
	last := args[len(args)-1]
	length, err = time.ParseDuration(last)
	looksLikeTime := err == nil || strings.Trim(strings.TrimRight(last, "smhdin"), "0123456789.") == "" && strings.ContainsAny(last, "0123456789")
	if len(args) == 1 && !looksLikeTime {
		return args, 0, nil
	}
	if err != nil || length < time.Second || length > api.MaxPause {
		return nil, 0, usageError{fmt.Errorf("TIME: %q is not allowed; give one duration from 1s to %.0fh, such as 90m or 2h", last, api.MaxPause.Hours())}
	}
	return args[:len(args)-1], length, nil
}

func (a *app) pauseCommand() *cobra.Command {
	var asJSON bool
	return jsonFlag(&cobra.Command{Use: "pause [NODE] [TIME]", Short: "Free a node's GPU, for a time or until `tandem resume`; its streams move to other nodes",
		Args: exactArgs(0, 2, "NODE, TIME or both, as in `attic 2h`"), ValidArgsFunction: a.completeNodes,
		RunE: a.adminRun(&asJSON, func(ctx context.Context, c *client, args []string) (any, func(io.Writer) error, error) {
			args, length, err := pauseArguments(args)
			if err != nil {
				return nil, nil, err
			}
			t, err := findTarget(ctx, c, args)
			if err != nil {
				return nil, nil, err
			}
			var s node.PauseState
			err = c.post(ctx, t.path(pausePath), map[string]any{"seconds": int(length / time.Second)}, &s)
			return s, line("%s is paused %s; `tandem resume%s` ends the pause. Requests that no other node can continue finish first", t.subject(), s.Detail, t.argument()), err
		})}, &asJSON)
}

func (a *app) resumeCommand() *cobra.Command {
	var asJSON bool
	return jsonFlag(&cobra.Command{Use: "resume [NODE]", Short: "End a node's pause", Args: exactArgs(0, 1, "NODE, or nothing"), ValidArgsFunction: a.completeNodes,
		RunE: a.adminRun(&asJSON, func(ctx context.Context, c *client, args []string) (any, func(io.Writer) error, error) {
			t, err := findTarget(ctx, c, args)
			if err != nil {
				return nil, nil, err
			}
			var before node.Status
			if err := c.get(ctx, t.path("/admin/status"), &before); err != nil {
				return nil, nil, err
			}
			var s node.PauseState
			err = c.post(ctx, t.path(pausePath), map[string]any{"on": false}, &s)
			if releasedOutput := len(args) == 0 && terminalWidth(a.env.Out) == 0; releasedOutput {
				return s, line("the node is not paused"), err
			}
			switch ownMember(before).State {
			case "paused":
				return s, line("%s has resumed", t.subject()), err
			case "draining":
				return s, line("%s was not paused, but is draining; `tandem drain%s --undo` ends that", t.subject(), t.argument()), err
			}
			return s, line("%s was not paused", t.subject()), err
		})}, &asJSON)
}

// ownMember is how a node lists itself.
func ownMember(s node.Status) node.Member {
	if i := slices.IndexFunc(s.Cluster.Members, func(m node.Member) bool { return m.ID == s.Node.ID }); i >= 0 {
		return s.Cluster.Members[i]
	}
	return node.Member{}
}
