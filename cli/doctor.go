package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/url"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"tandem/node"
)

// statusWithin bounds the wait for a node that may run here.
const statusWithin = 2 * time.Second

// probeWithin bounds the wait for a node that tries its network paths again, which takes it up to 8 s.
const probeWithin = 15 * time.Second

func (a *app) doctorCommand() *cobra.Command {
	var asJSON, gpu bool
	var peerPort int
	cmd := &cobra.Command{Use: "doctor [PEER | --gpu [MODEL]]", Short: "Diagnose this machine, its GPUs or the network path to another node", Args: exactArgs(0, 1, "PEER, MODEL with --gpu, or nothing"),
		Long: "Without PEER, doctor checks this machine and the health of its node, if one is running.\n" +
			"With PEER, a member's name or host[:gossip port], it checks the path to that node without joining: name, ports, UDP, MTU, secret, versions, clocks, latency and throughput.\n" +
			"With --gpu it tests the engine on every GPU, and measures the speed and memory of MODEL. That report has no secrets, and suits a bug tracker.\n" +
			"As root, it runs with the account, limits and settings of the system service, if that is enabled.\n" +
			"It exits with status 1 if a check fails. Pass the node's settings, especially --data-dir or --secret-file.",
		RunE: func(cmd *cobra.Command, args []string) error {
			if peerPort < 0 || peerPort > 65535 {
				return usageError{fmt.Errorf("--peer-port: %d; allowed: 0 to 65535", peerPort)}
			}
			if s := a.serviceToExamine(cmd.Context()); s != nil {
				return s.runConfined(cmd.Context(), a.env)
			}
			c, _, err := a.config()
			if err != nil {
				return err
			}
			if found := a.findService(); found != nil && found.system {
				fmt.Fprintln(a.env.Err, "these checks are for your account; `sudo tandem doctor` makes them for the running system service")
			} else if found != nil {
				c = found.Config
			}
			e := node.Examination{Config: c, PeerPort: peerPort, GPU: gpu}
			if len(args) == 1 && gpu {
				e.Model = args[0]
			} else if len(args) == 1 {
				if e.Peer = args[0]; e.Peer == "" {
					return usageError{errors.New("PEER is empty; allowed: host, host:port or [IPv6]:port")}
				}
			}
			e.Running, e.Silent = running(cmd.Context(), c)
			if e.Running != nil {
				e.Config.Listen = listenAddressOf(*e.Running, c.Listen)
				e.Peer = peerNamed(*e.Running, e.Peer)
			}
			if e.Running != nil && !gpu {
				if err := probePaths(cmd.Context(), c, e.Running); err != nil {
					fmt.Fprintln(a.env.Err, "the node did not try its networks again, so what it says of them may be old:", err)
				}
			}
			return a.examine(cmd.Context(), e, asJSON)
		}}
	cmd.Flags().IntVar(&peerPort, "peer-port", 0, "PEER's peer port; 0 uses the port known to the local node, or else its gossip port plus one")
	cmd.Flags().BoolVar(&gpu, "gpu", false, "test the engine on every GPU, and with MODEL")
	return jsonFlag(cmd, &asJSON)
}

// peerNamed turns a member's name into its address, and this machine's into "". Other text is an address already.
func peerNamed(s node.Status, text string) string {
	for _, m := range s.Cluster.Members {
		if m.Name == text && m.ID != s.Node.ID && m.Gossip != "" {
			return m.Gossip
		}
	}
	if text == s.Node.Name && text != "localhost" {
		return ""
	}
	return text
}

// running asks the node that may run here how it is. Where nobody answers, both are
// nil.
func running(ctx context.Context, c node.Config) (*node.Status, error) {
	ctx, cancel := context.WithTimeout(ctx, statusWithin)
	defer cancel()
	var s node.Status
	var none errNoNode
	var otherWords *json.SyntaxError
	switch err := newClient(c).get(ctx, "/admin/status", &s); {
	case errors.As(err, &none):
		return nil, nil
	case errors.As(err, &otherWords), err == nil && s.Node.ID == "":
		return nil, node.ErrNoNode
	case err != nil:
		return nil, err
	}
	return &s, nil
}

// probePaths has the node try its further networks, since it may have done so last ten minutes ago,
// and updates the links of its status.
func probePaths(ctx context.Context, c node.Config, s *node.Status) error {
	if !slices.ContainsFunc(s.Cluster.Links, func(l node.PeerLink) bool { return len(l.Paths) > 0 }) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, probeWithin)
	defer cancel()
	var probed node.Status
	if err := newClient(c).get(ctx, "/admin/status?probe", &probed); err != nil {
		return err
	}
	s.Cluster.Links = probed.Cluster.Links
	return nil
}

// listenAddressOf corrects the address at which a node was asked: one that answers on loopback and
// advertises another address listens on all interfaces.
func listenAddressOf(s node.Status, asked string) string {
	advertised, err := url.Parse(ownMember(s).Addr)
	isPublic := err == nil && advertised.Port() != "" && !onLoopback(advertised.Host)
	if !isPublic || !onLoopback(asked) {
		return asked
	}
	_, port, _ := net.SplitHostPort(asked) // the settings have checked it
	return net.JoinHostPort("0.0.0.0", port)
}

// examine makes the checks, prints them and fails if something is wrong.
func (a *app) examine(ctx context.Context, e node.Examination, asJSON bool) error {
	checks := []node.Check{}
	wrong := 0
	var printErr error
	e.Each = func(c node.Check) {
		checks = append(checks, c)
		if c.State == node.CheckWrong {
			wrong++
		}
		if !asJSON {
			printErr = errors.Join(printErr, printCheck(a.env.Out, c))
		}
	}
	if err := node.Examine(ctx, e); err != nil {
		return usageError{err}
	}
	if asJSON {
		printErr = printJSON(a.env.Out, checks)
	}
	switch {
	case printErr != nil:
		return printErr
	case wrong == 1:
		return errors.New("1 check failed")
	case wrong > 1:
		return fmt.Errorf("%d checks failed", wrong)
	}
	return nil
}

// checkLabels are display names for checks whose names in JSON must not change.
var checkLabels = map[string]string{"data folder": "data directory", "kept KV": "prefix cache", "agreement": "Raft"}

// printCheck is one line, wrapped on a terminal: how it is, what was looked at, what was found, what to do.
// Some of the words come from other machines.
func printCheck(w io.Writer, c node.Check) error {
	remedy := ""
	if c.Remedy != "" {
		remedy = "; remedy: " + c.Remedy
	}
	label := fmt.Sprintf("%-8s ", c.State)
	text := printable(cmp.Or(checkLabels[c.Name], c.Name)) + ": " + printable(c.Found) + printable(remedy)
	_, err := io.WriteString(w, hanging(label, text, cmp.Or(terminalWidth(w), math.MaxInt)))
	return err
}
