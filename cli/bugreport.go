package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tandem/atomicfile"
	"tandem/internal/logfile"
	"tandem/node"
)

const (
	reportLogLines = 2000
	reportRequests = 50
	// reportCallTime bounds each part of a report: the node that hangs may be what it is about.
	reportCallTime  = 15 * time.Second
	reportCheckTime = time.Minute
)

func (a *app) bugReportCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{Use: "bugreport [FILE]", Short: "Write one file about all nodes, to attach to a bug report", Args: exactArgs(0, 1, "FILE, or nothing"),
		Long: "It has each node's version, status, settings, recent requests and log, and the checks of `tandem doctor` for this machine.\n" +
			"It has no key, secret, prompt or response. It does name your machines, addresses, models and directories.",
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := a.nodeConfig(cmd.Context())
			if err != nil {
				return err
			}
			file := append(args, time.Now().Format("tandem-report-20060102-150405.txt"))[0]
			if exists(file) {
				return usageError{fmt.Errorf("FILE: %s exists; name a new file", file)}
			}
			r := &bugReport{config: c, client: newClient(c)}
			if r.collect(cmd.Context()); cmd.Context().Err() != nil {
				return cmd.Context().Err()
			}
			text := logfile.Redact(r.text.String(), []string{c.Secret, node.FirstKey(c)})
			if err := atomicfile.Write(file, escapeControls([]byte(text)), 0o600); err != nil {
				return err
			}
			if asJSON {
				return printJSON(a.env.Out, map[string]any{"file": file, "nodes": r.nodes, "missing": r.missing})
			}
			fmt.Fprintf(a.env.Out, "wrote %s, about %s\n", file, strings.Join(r.nodes, ", "))
			printWrapped(a.env.Out, append(r.missing, "It has no key, secret or prompt. It names your machines, addresses and models."))
			return nil
		}}
	return jsonFlag(cmd, &asJSON)
}

// bugReport is plain text, so that the owner can read it before sending it.
type bugReport struct {
	config node.Config
	client *client

	text    bytes.Buffer
	nodes   []string // that it describes
	missing []string // sentences
}

func (r *bugReport) collect(ctx context.Context) {
	fmt.Fprintf(&r.text, "Report of %s, by %s\n", time.Now().UTC().Format(time.RFC3339), node.VersionLine())
	status, silent := running(ctx, r.config)
	r.section(ctx, "doctor", reportCheckTime, func(ctx context.Context, w io.Writer) error {
		e := node.Examination{Config: r.config, Running: status, Silent: silent}
		if status != nil {
			e.Config.Listen = listenAddressOf(*status, r.config.Listen)
		}
		e.Each = func(c node.Check) { _ = printCheck(w, c) } // a buffer cannot fail
		return node.Examine(ctx, e)
	})
	if status == nil {
		r.addStoppedNode(ctx, silent)
		return
	}
	r.addNode(ctx, target{name: status.Node.Name})
	for _, m := range status.Cluster.Members {
		switch {
		case m.ID == status.Node.ID:
		case isAway(m):
			r.missing = append(r.missing, fmt.Sprintf("%s is missing: its state is %s. `tandem bugreport` on that machine has its log.", m.Name, m.State))
		default:
			r.addNode(ctx, target{m.ID, m.Name})
		}
	}
	fmt.Fprintf(&r.text, "\n%s\n", strings.Join(r.missing, "\n"))
}

func (r *bugReport) addStoppedNode(ctx context.Context, why error) {
	if why == nil {
		why = errors.New("no node runs on this machine")
	}
	r.nodes = append(r.nodes, r.config.Name)
	r.missing = append(r.missing, fmt.Sprintf("It has only this machine's checks and log: %v.", why))
	r.section(ctx, r.config.Name+": log", reportCallTime, func(_ context.Context, w io.Writer) error {
		log, err := node.ReadLog(r.config, reportLogLines)
		fmt.Fprintln(w, strings.Join(log.Lines, "\n"))
		return err
	})
}

func (r *bugReport) addNode(ctx context.Context, t target) {
	r.nodes = append(r.nodes, t.name)
	var lacks []string
	for _, part := range []struct {
		name  string
		write func(context.Context, target, io.Writer) error
	}{{"status", r.writeStatus}, {"settings", r.writeSettings}, {"requests", r.writeRequests}, {"log", r.writeLog}} {
		write := func(ctx context.Context, w io.Writer) error { return part.write(ctx, t, w) }
		if !r.section(ctx, t.name+": "+part.name, reportCallTime, write) {
			lacks = append(lacks, part.name)
		}
	}
	if len(lacks) > 0 {
		r.missing = append(r.missing, fmt.Sprintf("%s did not send its %s: it runs an older version, or does not respond.", t.name, strings.Join(lacks, ", ")))
	}
}

// section reports whether write succeeded. Its error goes into the report.
func (r *bugReport) section(ctx context.Context, title string, limit time.Duration, write func(context.Context, io.Writer) error) bool {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	fmt.Fprintf(&r.text, "\n=== %s\n", title)
	err := write(ctx, &r.text)
	if err != nil {
		fmt.Fprintln(&r.text, "not available:", err)
	}
	return err == nil
}

func (r *bugReport) writeStatus(ctx context.Context, t target, w io.Writer) error {
	var status json.RawMessage
	if err := r.client.get(ctx, t.path("/admin/status"), &status); err != nil {
		return err
	}
	return printJSON(w, status)
}

func (r *bugReport) writeSettings(ctx context.Context, t target, w io.Writer) error {
	var settings []node.Setting
	err := r.client.get(ctx, t.path("/admin/config"), &settings)
	for _, s := range slices.DeleteFunc(settings, func(s node.Setting) bool { return s.Origin == "default" }) {
		fmt.Fprintf(w, "%s: %s (from %s)\n", s.Name, s.Value, s.Origin)
	}
	return err
}

func (r *bugReport) writeRequests(ctx context.Context, t target, w io.Writer) error {
	var recent node.RecentRequests
	err := r.client.get(ctx, t.path(fmt.Sprintf("/admin/requests?limit=%d", reportRequests)), &recent)
	for _, request := range recent.Requests {
		request.Blocks = nil                                     // hashes of the prompt
		request.Warning = logfile.RedactWarning(request.Warning) // release 0.5.0 recorded it whole
		err = errors.Join(err, json.NewEncoder(w).Encode(request))
	}
	return err
}

func (r *bugReport) writeLog(ctx context.Context, t target, w io.Writer) error {
	lines, err := logSource{r.client, t, r.config}.read(ctx, reportLogLines)
	fmt.Fprintln(w, strings.Join(lines, "\n"))
	return err
}
