package cli

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"tandem/node"
)

// admit enters the code of a new machine. Its groups may be separate arguments.
func (a *app) admit(ctx context.Context, cl *client, args []string) (any, func(io.Writer) error, error) {
	code := strings.Join(args, " ")
	if code == "-" {
		var err error
		if code, err = firstLine(ctx, a.env.In); err != nil {
			return nil, nil, err
		}
	}
	var admitted node.Admission
	err := cl.post(ctx, "/admin/cluster/admit", a.withSecret(map[string]any{"code": code}), &admitted)
	if refused, ok := errors.AsType[statusError](err); ok && refused.status == http.StatusNotFound {
		err = errors.New("this machine's node is an older release that takes no codes; upgrade it, or run `tandem invite` without a code and paste its line on the new machine")
	}
	if err != nil {
		width := max(0, terminalWidth(a.env.Err)-len("tandem: "))
		return nil, nil, errors.New(strings.TrimSpace(wrapLines(err.Error(), width)))
	}
	outcome := "has joined"
	if !admitted.Joined {
		outcome = "was admitted, but has not appeared yet;\n`tandem status` there says why"
	}
	return admitted, line("%s (%s) %s", printable(admitted.Name), admitted.Address, outcome), nil
}

// firstLine is "" if none can be read. If ctx ends first, the read lasts until the process exits.
func firstLine(ctx context.Context, in io.Reader) (string, error) {
	read := make(chan string, 1)
	go func() {
		lines := bufio.NewScanner(in)
		lines.Scan()
		read <- lines.Text()
	}()
	select {
	case text := <-read:
		return text, nil
	case <-ctx.Done():
		return "", context.Cause(ctx)
	}
}

// codePrinter is node.Config.ShowJoinCode. The code stays out of the node's log, which the API serves.
// screen may be nil.
func (a *app) codePrinter(screen *calmScreen) func(code, member string, expires time.Time) {
	out := a.env.Out
	if screen != nil {
		out = screen.out
	}
	return func(code, member string, expires time.Time) {
		text := fmt.Sprintf("\nTo add this machine, run this on %s or any machine of its cluster:\n\n  tandem invite %s\n\n"+
			"Or enter the code on the Cluster page. Keep it private. It works once, until %s; then a new one appears here. "+
			"This machine keeps its models, and takes over the cluster's API keys, aliases and pins in place of its own.\n\n",
			printable(member), code, expires.Local().Format("15:04"))
		io.WriteString(out, wrapLines(text, terminalWidth(a.env.Out)))
	}
}

// holdForCode delays the news that a node is ready while it waits for its code; false if ctx ends.
// screen may be nil.
func holdForCode(ctx context.Context, n *node.Node, screen *calmScreen) bool {
	if screen != nil && n.AwaitsCode() {
		screen.line.Show("waiting for the code to be entered | Ctrl-C stops")
	}
	for n.AwaitsCode() {
		select {
		case <-time.After(readyPoll):
		case <-ctx.Done():
			return false
		}
	}
	return true
}

// printAdmitted leaves upgrades to a command on this machine: no API call may grant them.
func (a *app) printAdmitted(admitted *node.AdmittedError) {
	by := printable(admitted.By)
	fmt.Fprintf(a.env.Out, "%s has admitted this machine.\n", by)
	if admitted.UpgradeKey != "" {
		fmt.Fprintf(a.env.Out, "To let %s upgrade it later, run this here:\n\n  tandem upgrade allow %s\n\n", by, printable(admitted.UpgradeKey))
	}
}
