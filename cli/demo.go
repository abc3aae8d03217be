package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"slices"

	"github.com/spf13/cobra"

	"tandem/internal/demo"
	"tandem/node"
)

func (a *app) demoCommand() *cobra.Command {
	var exit bool
	cmd := &cobra.Command{
		Use:   "demo",
		Short: "See a cluster of three machines work, on this one",
		Long: "See a cluster of three machines work, on this one.\n" +
			"It needs no network, and leaves your node, settings and models as they are.",
		Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return a.demo(cmd.Context(), exit) },
	}
	cmd.Flags().BoolVar(&exit, "exit", false, "stop after the scenes, instead of staying up for the web UI")
	cmd.AddCommand(a.demoNodeCommand())
	return cmd
}

func (a *app) demo(ctx context.Context, exit bool) error {
	for name := range a.flags {
		if !slices.Contains(demoSettings, name) {
			return usageError{fmt.Errorf("--%s: the demo chooses the settings of its machines itself; leave it out", name)}
		}
	}
	ctx, cancel := outliveTerminal(ctx) // in order to clean up
	defer cancel()
	program, err := os.Executable()
	if err != nil {
		return err
	}
	width := cmp.Or(terminalWidth(a.env.Out), 80)
	return demo.Run(ctx, demo.Options{
		Command:  []string{program, "demo", "node"},
		Program:  os.Args[0],
		ChatFile: a.demoChatFile(),
		Exit:     exit,
		Print: func(label, text string) {
			if _, err := io.WriteString(a.env.Out, hanging(label, text, width)); err != nil {
				cancel() // nobody watches any more
			}
		},
	})
}

// demoSettings say where the user's models are.
var demoSettings = []string{"data-dir", "models-dir", "config"}

// demoChatFile is the user's copy of the default model; "" if none is found.
func (a *app) demoChatFile() string {
	c, _, err := a.ownConfig()
	if err != nil {
		return ""
	}
	for _, name := range []string{"hf.co/HuggingFaceTB/" + demo.ChatModel, demo.ChatModel} { // pulled, or imported
		if path, err := node.ModelPath(c, name); err == nil {
			return path
		}
	}
	return ""
}

// demoNodeCommand is serve with two options that no real node should have.
func (a *app) demoNodeCommand() *cobra.Command {
	var slow bool
	cmd := &cobra.Command{
		Use:    "node",
		Short:  "Run one machine of the demo",
		Hidden: true,
		Args:   noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, settings, err := a.ownConfig()
			if err != nil {
				return err
			}
			c.Settings = settings
			c.ProbeSize = demo.ProbeBytes
			if slow {
				c.Network = demo.SlowNetwork(c.Network)
			}
			return a.runNode(cmd.Context(), c)
		},
	}
	cmd.Flags().BoolVar(&slow, demo.SlowFlag, false, "throttle all of its traffic")
	return cmd
}
