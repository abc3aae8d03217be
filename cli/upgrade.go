package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tandem/internal/progress"
	"tandem/node"
)

const (
	upgradePath = "/admin/cluster/upgrade"
	upgradePoll = 500 * time.Millisecond
	// upgradeSilence is how long this machine's node may not respond while it restarts.
	upgradeSilence = 30 * time.Minute
)

func (a *app) upgradeCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{Use: "upgrade", Short: "Bring all nodes to the version of this program, one at a time", Args: noArgs,
		Long: "Run it with the new program on a node's machine, as the user of its data directory; for the system service, with sudo.\n" +
			"Each node drains, gets the engine that the new program needs, and tries that program. If it is not healthy, the node returns to its old one, and the upgrade ends.\n" +
			"Nodes that are away follow when they return. A node follows only machines that it has allowed; for any other, the command prints the line to run there.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			ctx := cmd.Context()
			c, err := a.nodeConfig(ctx)
			if err != nil {
				return err
			}
			u := &upgradeRun{app: a, config: c, client: newClient(c), quiet: asJSON}
			if err := u.start(ctx); err != nil {
				return err
			}
			if err := u.watch(ctx); err != nil {
				return err
			}
			if asJSON {
				err = printJSON(a.env.Out, u.progress)
			}
			if slices.ContainsFunc(u.progress.Nodes, func(n node.UpgradeNode) bool { return n.State == "failed" || n.State == "skipped" }) {
				return errors.New("not all nodes were upgraded; `tandem logs NODE` has the details")
			}
			return err
		}}
	cmd.AddCommand(a.upgradeAllowCommand(), a.upgradePrepareCommand(),
		a.upgradeCall(http.MethodGet, "status", "Show the last upgrade that was started on this machine"),
		a.upgradeCall(http.MethodDelete, "cancel", "Stop offering that upgrade to the nodes that have not followed yet"))
	return jsonFlag(cmd, &asJSON)
}

// upgradeCall is a command that makes one call, and prints the progress.
func (a *app) upgradeCall(method, use, short string) *cobra.Command {
	var asJSON bool
	return jsonFlag(&cobra.Command{Use: use, Short: short, Args: noArgs,
		RunE: a.adminRun(&asJSON, func(ctx context.Context, c *client, _ []string) (any, func(io.Writer) error, error) {
			resp, err := c.do(ctx, method, upgradePath, nil)
			if err != nil {
				return nil, nil, err
			}
			resp.Body.Close()
			u := &upgradeRun{app: a, client: c}
			err = c.get(ctx, upgradePath, &u.progress)
			return u.progress, func(w io.Writer) error {
				if u.progress.Version == "" {
					return line("no upgrade was started on this machine")(w)
				}
				fmt.Fprintf(w, "upgrade to %s, started %s\n", u.progress.Version, u.progress.Issued.Local().Format(time.DateTime))
				for _, n := range u.progress.Nodes {
					u.print(n)
				}
				return nil
			}, err
		})}, &asJSON)
}

// upgradeRun is one run of `tandem upgrade`.
type upgradeRun struct {
	app      *app
	config   node.Config
	client   *client
	quiet    bool
	progress node.UpgradeProgress
}

func (u *upgradeRun) start(ctx context.Context) error {
	var status node.Status
	if err := u.client.get(ctx, "/admin/status", &status); err != nil {
		return err
	}
	if id, _ := os.ReadFile(filepath.Join(u.config.DataDir, "node-id")); strings.TrimSpace(string(id)) != status.Node.ID {
		return fmt.Errorf("an API key is not enough for an upgrade, and %s is not the data directory of %s; run this on that node's machine as its user, with its --data-dir, or with sudo for the system service",
			u.config.DataDir, status.Node.Name)
	}
	if err := u.client.get(ctx, upgradePath, new(node.UpgradeProgress)); isNotFound(err) {
		return fmt.Errorf("%s runs %s, which cannot upgrade itself; stop it, start it with this program, and run this command again for the other nodes", status.Node.Name, status.Node.Version)
	} else if err != nil {
		return err
	}
	if err := node.OrderUpgrade(ctx, u.config.DataDir); err != nil {
		return err
	}
	if err := u.client.post(ctx, upgradePath, struct{}{}, &u.progress); err != nil {
		return err
	}
	if !u.quiet {
		fmt.Fprintf(u.app.env.Out, "upgrading %s to %s, one at a time\n", count(len(u.progress.Nodes), "node"), u.progress.Version)
	}
	return nil
}

// watch prints each node's outcome once it is known.
func (u *upgradeRun) watch(ctx context.Context) error {
	status := progress.New(rawOutput(u.app.env.Err))
	defer status.Show("")
	printed, heard := 0, time.Now()
	for {
		for _, n := range u.progress.Nodes[printed:] {
			if pending := n.State == "upgrading" || n.State == "waiting" && n.Detail == ""; pending && u.progress.Busy {
				status.Show("upgrading " + printable(n.Name))
				break
			}
			status.Show("")
			u.printWithRemedy(ctx, n)
			printed++
		}
		if !u.progress.Busy {
			return nil
		}
		select {
		case <-time.After(upgradePoll):
		case <-ctx.Done():
			return errors.New("the upgrade goes on; `tandem upgrade status` shows it, and `tandem upgrade cancel` ends it")
		}
		if err := u.refresh(ctx); err == nil {
			heard = time.Now()
		} else if errors.Is(err, errReplaced) || time.Since(heard) > upgradeSilence {
			return err
		}
	}
}

var errReplaced = errors.New("another upgrade was started; `tandem upgrade status` shows it")

func (u *upgradeRun) refresh(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	var now node.UpgradeProgress
	if err := u.client.get(ctx, upgradePath, &now); err != nil {
		return err
	}
	if !now.Issued.Equal(u.progress.Issued) {
		return errReplaced
	}
	u.progress = now
	return nil
}

// printWithRemedy adds the invitation that installs this version on a node of an older release.
func (u *upgradeRun) printWithRemedy(ctx context.Context, n node.UpgradeNode) {
	if u.quiet {
		return
	}
	if n.State != "older" || u.progress.Nodes[0].State != "done" { // an invitation offers the node's own program
		u.print(n)
		return
	}
	inv, err := u.app.invite(ctx, u.client, time.Hour)
	if err != nil || inv.Shell == "" {
		u.print(n)
		return
	}
	u.row(n, fmt.Sprintf("runs %s, which cannot upgrade itself. Stop its node, and within an hour run this there, with --service at its end for a service:", n.From), inv.Shell+" --allow-upgrade")
}

func (u *upgradeRun) print(n node.UpgradeNode) {
	leader := u.progress.Nodes[0].Name
	switch {
	case n.State == "done" && (n.From == u.progress.Version || n.From == ""):
		u.row(n, "runs "+u.progress.Version+" already", "")
	case n.State == "done":
		u.row(n, "upgraded from "+n.From, "")
	case n.State == "failed":
		u.row(n, "failed, so no further node is upgraded: "+n.Detail, "")
	case n.State == "skipped":
		u.row(n, "was left as it is: "+n.Detail, "")
	case n.State == "manual":
		u.row(n, "does not replace its own program, which belongs to a package, an image or Windows. Get the release there, and run:", n.Detail)
	case n.State == "older":
		u.row(n, "runs "+n.From+", which cannot upgrade itself. Stop its node, and run the line there that this prints here:", "tandem invite --allow-upgrade")
	case !u.progress.Open:
		u.row(n, "was left as it is", "")
	case n.State == "away":
		u.row(n, "is away, and follows when it returns", "")
	case n.State == "not_allowed":
		u.row(n, "has not allowed upgrades from "+leader+". It follows once you run this there, with sudo for the system service:", "tandem upgrade allow "+u.progress.Key)
	case n.State == "waiting" && n.Detail != "":
		u.row(n, "follows later: "+n.Detail, "")
	default:
		u.row(n, "is "+string(n.State), "")
	}
}

// row prints a node's outcome, and a command in a line of its own.
func (u *upgradeRun) row(n node.UpgradeNode, text, command string) {
	width := 0
	for _, other := range u.progress.Nodes {
		width = max(width, len(other.Name)+2)
	}
	io.WriteString(u.app.env.Out, hanging(fmt.Sprintf("%-*s", width, printable(n.Name)), printable(text), usageWidth))
	if command != "" {
		fmt.Fprintf(u.app.env.Out, "%*s%s\n", width+2, "", printable(command))
	}
}
