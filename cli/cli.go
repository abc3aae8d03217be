package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"tandem/internal/platform/autostart"
	"tandem/node"
)

// Env is what a command line runs in.
type Env struct {
	Args    []string
	Environ []string
	In      io.Reader
	Out     io.Writer
	Err     io.Writer
}

// usageError is a fault in what the user wrote: exit status 2.
type usageError struct{ error }

func (e usageError) Unwrap() error { return e.error }

// Run executes one command line and returns the exit status: 0, 1 for a failure,
// 2 for a command line or setting that cannot be used.
func Run(ctx context.Context, env Env) int {
	env.Out, env.Err = safeWriter{env.Out}, safeWriter{env.Err}
	root := newRoot(env)
	root.SetArgs(protectNegativeValues(root, env.Args))
	root.SetIn(env.In)
	root.SetOut(env.Out)
	root.SetErr(env.Err)
	err := root.ExecuteContext(ctx)
	var usage usageError
	switch {
	case err == nil:
		return 0
	case errors.As(err, &usage):
		fmt.Fprintln(env.Err, indentFaults(err))
		return 2
	default:
		fmt.Fprintln(env.Err, "tandem:", err)
		return 1
	}
}

// indentFaults prints one fault a line.
func indentFaults(err error) string {
	return "tandem: " + strings.ReplaceAll(err.Error(), "\n", "\ntandem: ")
}

// app is what the commands share.
type app struct {
	env        Env
	configFile string
	flags      map[string][]string

	serviceManager string    // a key of serviceManagers
	log            io.Writer // of a node; nil: standard error
}

func newRoot(env Env) *cobra.Command {
	a := &app{env: env, flags: map[string][]string{}, serviceManager: autostart.Manager}
	var showVersion bool
	serve := func(cmd *cobra.Command, _ []string) error { return a.serve(cmd.Context()) }
	root := &cobra.Command{
		Use:   "tandem",
		Short: "One LLM server made of the machines you own",
		Long: "tandem serves GGUF models over the OpenAI, Anthropic and Ollama APIs and a web UI.\n" +
			"Without a command it starts a node, like `tandem serve`.",
		Args:          noArgs,
		SilenceErrors: true,
		SilenceUsage:  true,
		RunE: func(cmd *cobra.Command, args []string) error {
			if showVersion {
				return line("%s", node.VersionLine())(env.Out)
			}
			return serve(cmd, args)
		},
	}
	root.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		if cmd == root || cmd.Name() == "serve" {
			a.withArguments(env.Args).delegate() // an upgraded program may know the flag
		}
		return usageError{err}
	})
	a.addFlags(root.PersistentFlags())
	root.Flags().BoolVarP(&showVersion, "version", "v", false, "show the version")
	root.AddCommand(
		&cobra.Command{Use: "serve", Aliases: []string{"start"}, Short: "Start a node", Args: noArgs, RunE: serve},
		a.configCommand(), a.versionCommand(), a.recommendCommand(), a.pullCommand(), a.modelsCommand(), a.removeCommand(), a.runCommand(), a.statusCommand(), a.doctorCommand(), a.drainCommand(), a.clusterCommand(), a.kvCommand(), a.verifyKVCommand(), a.benchCommand(), a.calcCommand(), a.simCommand(),
		a.topCommand(), a.traceCommand(), a.keysCommand(), a.serviceCommand(), a.engineCommand(),
		a.launchCommand(), a.pauseCommand(), a.resumeCommand(), a.tlsCommand(), a.inviteCommand(), a.joinCommand(),
		a.psCommand(), a.stopCommand(), a.showCommand(), a.logsCommand(), a.bugReportCommand(), a.upgradeCommand(),
		a.demoCommand(),
	)
	root.SetUsageFunc(printUsage)
	a.addHelp(root)
	completeFlags(root)
	return root
}

// noArgs is cobra.NoArgs with our exit status and a hint.
func noArgs(cmd *cobra.Command, args []string) error {
	if len(args) > 0 {
		return usageError{fmt.Errorf("%q: unknown command or argument; see `%s --help`%s", args[0], cmd.CommandPath(), suggestion(cmd, args[0]))}
	}
	return nil
}

// exactArgs wants between low and high arguments, named in the message.
func exactArgs(low, high int, names string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) < low || len(args) > high {
			return usageError{fmt.Errorf("%s: got %d arguments; allowed: %s", cmd.CommandPath(), len(args), names)}
		}
		return nil
	}
}

// addFlags makes a flag of every option of the node. Values are only collected
// here; node.LoadConfig parses them together with the other sources.
func (a *app) addFlags(fs *pflag.FlagSet) {
	fs.SortFlags = false
	fs.StringVar(&a.configFile, "config", "", "YAML file with any of these settings")
	for _, f := range node.Flags() {
		usage := f.Usage + " (" + f.Env + ")"
		if f.Default != "" {
			usage = f.Usage + ", default " + f.Default + " (" + f.Env + ")"
		}
		fs.Var(&collector{name: f.Name, arg: f.Arg, list: f.List, into: a.flags}, f.Name, usage)
	}
}

// collector is a pflag.Value that keeps the text of a flag.
type collector struct {
	name, arg string
	list      bool
	into      map[string][]string
}

func (c *collector) String() string { return "" }
func (c *collector) Type() string   { return c.arg }
func (c *collector) Set(v string) error {
	if c.list {
		c.into[c.name] = append(c.into[c.name], v)
	} else {
		c.into[c.name] = []string{v}
	}
	return nil
}

// givenSources are the flags and the environment.
func (a *app) givenSources() node.Sources {
	return node.Sources{Env: a.env.Environ, Flags: a.flags, Auto: true}
}

// namedConfigFile is the value of --config or NODE_CONFIG.
func (a *app) namedConfigFile() string {
	return node.InHome(strings.TrimSpace(cmp.Or(a.configFile, lookup(a.env.Environ, "NODE_CONFIG"))), a.home())
}

// sources adds the config file: the one that is named, or else the stored settings, if there are any.
func (a *app) sources() (node.Sources, error) {
	s := a.givenSources()
	named := a.namedConfigFile()
	if s.YAMLName = named; named == "" {
		c, _, _ := node.LoadConfig(s) // the caller reports its faults
		s.YAMLName = node.StoredSettings(c.DataDir)
	}
	data, err := os.ReadFile(s.YAMLName)
	if named == "" && (errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission)) { // the node may be another user's
		return a.givenSources(), nil
	}
	if err != nil {
		return s, usageError{fmt.Errorf("--config: %w", err)}
	}
	if s.YAML, err = node.ReadYAML(data); err != nil {
		return s, usageError{fmt.Errorf("%s: %w", s.YAMLName, err)}
	}
	return s, nil
}

// ownConfig merges the sources.
func (a *app) ownConfig() (node.Config, []node.Setting, error) {
	s, err := a.sources()
	if err != nil {
		return node.Config{}, nil, err
	}
	c, settings, err := node.LoadConfig(s)
	if err != nil {
		return c, settings, usageError{err}
	}
	return c, settings, nil
}

// home is the user's directory; "" if the environment names none.
func (a *app) home() string {
	return cmp.Or(lookup(a.env.Environ, "HOME"), lookup(a.env.Environ, "USERPROFILE"))
}

func lookup(environ []string, name string) string {
	for _, kv := range environ {
		if k, v, _ := strings.Cut(kv, "="); strings.TrimPrefix(k, "\ufeff") == name {
			return v
		}
	}
	return ""
}
