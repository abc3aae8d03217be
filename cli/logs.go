package cli

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tandem/node"
	"tandem/node/api"
)

const (
	logPoll = time.Second
	// followLines is how many lines may come between two polls without a gap.
	followLines = 500
)

func (a *app) logsCommand() *cobra.Command {
	var asJSON, follow, warnings bool
	var limit int
	cmd := &cobra.Command{Use: "logs [NODE]", Short: "Show the log of this node, or of another", Args: exactArgs(0, 1, "NODE, or nothing"), ValidArgsFunction: a.completeNodes,
		Long: "Each node keeps up to 8 MiB of log in its data directory. That of this machine can be read while its node is stopped.",
		RunE: func(cmd *cobra.Command, args []string) error {
			if limit < 1 || limit > api.MaxLogLines {
				return usageError{fmt.Errorf("--limit: %d; allowed: 1 to %d", limit, api.MaxLogLines)}
			}
			if follow && asJSON {
				return usageError{fmt.Errorf("--follow and --json: both are given; allowed: one of them")}
			}
			source, err := a.logSource(cmd.Context(), args)
			if err != nil {
				return err
			}
			wanted, read := func(string) bool { return true }, limit
			if warnings {
				wanted, read = isWarning, api.MaxLogLines
			}
			all, err := source.read(cmd.Context(), read)
			if err != nil {
				return err
			}
			shown := slices.DeleteFunc(slices.Clone(all), func(line string) bool { return !wanted(line) })
			shown = shown[max(0, len(shown)-limit):]
			if asJSON {
				return printJSON(a.env.Out, node.LogLines{Lines: shown})
			}
			a.printLog(shown, wanted)
			if len(shown) == 0 {
				hint := "; `tandem logs NODE` reads another machine's"
				if len(args) > 0 {
					hint = ""
				}
				fmt.Fprintf(a.env.Err, "%s has no such lines in its log%s\n", source.target.subject(), hint)
			}
			if follow {
				a.followLog(cmd.Context(), source, all, wanted)
			}
			return nil
		}}
	cmd.Flags().IntVarP(&limit, "limit", "n", api.DefaultLogLines, "number of lines to print")
	cmd.Flags().BoolVarP(&follow, "follow", "f", false, "keep printing new lines")
	cmd.Flags().BoolVar(&warnings, "warnings", false, "print only warnings, errors and crashes")
	return jsonFlag(cmd, &asJSON)
}

// isWarning includes the lines of a crash, which have no level.
func isWarning(line string) bool { return !strings.Contains(line, " level=INFO ") }

func (a *app) printLog(lines []string, wanted func(string) bool) {
	for _, line := range lines {
		if wanted(line) {
			fmt.Fprintln(a.env.Out, line)
		}
	}
}

// followLog prints new lines until ctx ends. It outlasts a restart of the node.
func (a *app) followLog(ctx context.Context, source logSource, seen []string, wanted func(string) bool) {
	tick := time.NewTicker(logPoll)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		if lines, err := source.read(ctx, followLines); err == nil && len(lines) > 0 {
			a.printLog(linesAfter(seen, lines), wanted)
			seen = lines
		}
	}
}

// linesAfter returns the lines that follow the last one that was seen; all if that is not among them.
func linesAfter(seen, lines []string) []string {
	for i, line := range slices.Backward(lines) {
		if len(seen) > 0 && line == seen[len(seen)-1] {
			return lines[i+1:]
		}
	}
	return lines
}

// logSource reads the log of one node.
type logSource struct {
	client *client
	target target
	local  node.Config // for this machine's file, if no node runs
}

func (a *app) logSource(ctx context.Context, args []string) (s logSource, err error) {
	if s.local, err = a.nodeConfig(ctx); err != nil {
		return s, err
	}
	s.client = newClient(s.local)
	s.target, err = findTarget(ctx, s.client, args)
	return s, err
}

func (s logSource) read(ctx context.Context, lines int) ([]string, error) {
	var log node.LogLines
	err := s.client.get(ctx, s.target.path(fmt.Sprintf("/admin/logs?lines=%d", lines)), &log)
	switch {
	case noNodeHere(err) && s.target.id == "" && exists(node.LogPath(s.local.DataDir)):
		log, err = node.ReadLog(s.local, lines)
	case isNotFound(err):
		err = fmt.Errorf("%s runs an older version, which keeps no log; upgrade it", s.target.subject())
	}
	return log.Lines, err
}
