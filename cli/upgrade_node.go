package cli

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	"tandem/internal/platform"
	"tandem/internal/program"
	"tandem/node"
	"tandem/node/engine/install"
)

func (a *app) upgradeAllowCommand() *cobra.Command {
	var undo, asJSON bool
	cmd := &cobra.Command{Use: "allow [KEY]", Short: "Let another machine upgrade this one; without KEY, list the keys", Args: exactArgs(0, 1, "KEY, as `tandem upgrade` prints it"),
		Long: "Whoever can read the other machine's data directory can then run any program as this node's user. It applies at once.",
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := a.nodeConfig(cmd.Context())
			if err != nil {
				return err
			}
			if a.besideSystemService() && !platform.Privileged() {
				return fmt.Errorf("the node is the system service; run the command with sudo")
			}
			if node.StoredSettings(c.DataDir) == "" {
				return fmt.Errorf("%s has no node; name its directory with --data-dir", c.DataDir)
			}
			store := program.Store{DataDir: c.DataDir}
			if len(args) == 0 {
				return a.printAllowed(store, asJSON)
			}
			if err := program.CheckKeyID(args[0]); err != nil {
				return usageError{fmt.Errorf("KEY: %w", err)}
			}
			switch err := store.SetAllowed(args[0], !undo); {
			case err != nil:
				return err
			case asJSON:
				return a.printAllowed(store, true)
			case undo:
				return line("that machine can no longer upgrade this one")(a.env.Out)
			}
			return line("that machine can now upgrade this one; an upgrade that waits begins within a minute")(a.env.Out)
		}}
	cmd.Flags().BoolVar(&undo, "undo", false, "withdraw the permission")
	return jsonFlag(cmd, &asJSON)
}

func (a *app) printAllowed(store program.Store, asJSON bool) error {
	allowed, err := store.Allowed()
	if err != nil {
		return err
	}
	if asJSON {
		return printJSON(a.env.Out, map[string]any{"allowed": append([]string{}, allowed...)})
	}
	return line("%s", cmp.Or(strings.Join(allowed, "\n"), "no other machine can upgrade this one"))(a.env.Out)
}

// upgradePrepareCommand is run by a node's old program while it still serves.
func (a *app) upgradePrepareCommand() *cobra.Command {
	return &cobra.Command{Use: "prepare BACKEND", Short: "Install the engine that this program needs, for a node that has one", Hidden: true, Args: exactArgs(1, 1, "the backend of the node's engine, which may be empty"),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, _, err := a.ownConfig()
			if err != nil {
				return err
			}
			if backend := args[0]; backend != "" && install.Current(c.DataDir) == "" {
				if err := a.installForUpgrade(cmd.Context(), c.DataDir, backend); err != nil {
					return fmt.Errorf("cannot install llama.cpp %s (%s): %w; install it there with the new program's `tandem engine install`", install.Version, backend, err)
				}
			}
			return line("%s", program.Prepared(node.Version))(a.env.Out)
		}}
}

// installForUpgrade prefers the archives that the owner has put among the node's release files.
func (a *app) installForUpgrade(ctx context.Context, dataDir, backend string) (err error) {
	for _, mirror := range []string{filepath.Join(dataDir, "releases"), install.ReleaseURL} {
		in := engineInstaller{probe: node.ProbeEngine, selfTest: node.SelfTestEngine, notes: a.env.Err,
			store: install.Store{DataDir: dataDir}, machine: install.Inspect(ctx), backend: backend, mirror: mirror}
		if _, err = in.run(ctx, nil, nil); err == nil {
			break
		}
	}
	return err
}

// asProgram lets upgrades replace the program of a node. If one has installed a newer program in the
// data directory, this process becomes that, and the call does not return.
func (a *app) asProgram(c *node.Config) *program.Process {
	process := program.NewProcess(node.Version, c.DataDir, a.env.Args, a.env.Environ)
	if err := process.Delegate(); err != nil {
		fmt.Fprintf(a.env.Err, "tandem: the upgraded program cannot start, so %s runs: %v\n", node.Version, err)
	}
	self, _ := os.Executable() // if it is unknown, so is the launcher
	if beside := filepath.Join(filepath.Dir(process.Launcher()), "backends"); c.Backends == "" && self != process.Launcher() && exists(beside) {
		c.Backends = beside
	}
	c.Program = process
	return process
}

// restart follows the end of a node that upgrades. It returns only if ctx ends, or no program can start.
func (a *app) restart(ctx context.Context, process *program.Process) error {
	fmt.Fprintln(a.env.Out, "restarting for an upgrade; clients wait meanwhile")
	var tasks sync.WaitGroup
	defer tasks.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	tasks.Go(func() { newNotifier(a.env.Environ, os.Getpid()).keepAlive(ctx, "trying the new program") })
	return process.Restart(ctx)
}
