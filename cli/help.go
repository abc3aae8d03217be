package cli

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// overview is `tandem --help` on a terminal. With the prompts around it, it fits 80 × 24.
const overview = `tandem: one LLM server made of the machines you own
Start
  tandem                      start a node, with its web UI and APIs
  tandem demo                 see a cluster of three machines work, on this one
  tandem config set NAME X    store a setting, such as: listen 0.0.0.0
  tandem service install      run it in the background, also after a reboot
Models
  tandem recommend            what fits your machines
  tandem pull qwen3:4b        download; also hf.co/ORG/REPO, a URL or a file
  tandem run qwen3:4b         chat in the terminal
  tandem list | ps | rm M     the models that are stored | loaded; delete M
Machines
  tandem --join ADDRESS       join a cluster; tandem invite adds a machine
  tandem status | top         what the cluster does: once | live
  tandem pause attic 2h       free the GPU of the node attic; resume ends that
  tandem upgrade              bring all machines to this program's version
  tandem doctor | logs        find out what is wrong; bugreport collects it
Clients
  tandem keys create laptop   make an API key
  tandem launch claude        start a coding agent on your cluster

More: tandem help all, tandem COMMAND --help; settings: tandem serve --help
`

// helpGroup is a heading and the names under it. The last group of a list takes all other names.
type helpGroup struct{ title, names string }

var commandGroups = []helpGroup{
	{"Start", "serve demo service engine config upgrade version"},
	{"Models", "recommend pull run models ps show stop rm"},
	{"Machines", "invite join status top pause resume drain cluster doctor logs bugreport"},
	{"Clients", "keys launch tls"},
	{"Inspect and measure", ""},
}

var settingGroups = []helpGroup{
	{"Common settings", "model listen join name data-dir models-dir ctx parallel api-key keep-alive config"},
	{"Access", "trust-network tls tls-cert tls-key tls-ca allow-host allow-origin"},
	{"Cluster", "secret secret-file gossip peer advertise advertise-port role planner replica-disk stages stage-mode disagg"},
	{"GPU and memory", "engine engine-internals backends gpu-layers split-mode model-gpus memory-limit max-models threads kv-type"},
	{"Prefix cache", "kv-ram kv-disk block kv-touches kv-check background-prefill kv-shared kv-transport rdma rdma-provider rdma-interface"},
	{"Power", "yield-gpu sleep-after sleep-command wake-command wake-timeout"},
	{"Other servers", "upstream upstream-key upstream-replica"},
	{"Tuning and logs", ""},
}

// examples are shown in a command's help on a terminal, by its path below tandem.
var examples = map[string][]string{
	"serve":       {"tandem --model qwen3:4b --listen 0.0.0.0", "tandem --log-level info    # the log instead of the banner"},
	"pull":        {"tandem pull qwen3:4b", "tandem pull https://huggingface.co/unsloth/Qwen3-4B-GGUF", "tandem pull ./model.gguf"},
	"run":         {"tandem run qwen3:4b", `tandem run "Why is the sky blue?"`},
	"rm":          {"tandem rm --all qwen3:4b"},
	"show":        {"tandem show qwen3:4b"},
	"stop":        {"tandem stop qwen3:4b"},
	"models pin":  {"tandem models pin qwen3:4b --replicas 2"},
	"pause":       {"tandem pause", "tandem pause attic 2h"},
	"resume":      {"tandem resume attic"},
	"drain":       {"tandem drain attic --wait 5m", "tandem drain attic --undo"},
	"invite":      {"tandem invite 7KQ2M-X9D4T-B0WHE-5RZ8N-C3VA6F", "tandem invite --service"},
	"doctor":      {"tandem doctor", "tandem doctor attic.local"},
	"keys create": {"tandem keys create laptop", "tandem keys create ci:infer:30rpm"},
	"config":      {"tandem config --running", "tandem config attic"},
	"config set":  {"tandem config set listen 0.0.0.0", "tandem config set keep-alive 1h"},
	"logs":        {"tandem logs attic --warnings", "tandem logs -f"},
	"launch":      {"tandem launch claude"},
	"status":      {"tandem status --listen http://attic:9494", "tandem status --period day --by model"},
}

// groupOf is the index of the group of a name.
func groupOf(groups []helpGroup, name string) int {
	if i := slices.IndexFunc(groups, func(g helpGroup) bool { return slices.Contains(strings.Fields(g.names), name) }); i >= 0 {
		return i
	}
	return len(groups) - 1
}

// addHelp gives terminals their own help. Elsewhere it stays one list, which scripts search.
func (a *app) addHelp(root *cobra.Command) {
	plain := root.HelpFunc()
	root.SetHelpFunc(func(cmd *cobra.Command, args []string) {
		switch width := terminalWidth(a.env.Out); {
		case width == 0:
			plain(cmd, args)
		case cmd == root:
			io.WriteString(a.env.Out, overview)
		default:
			printCommandHelp(a.env.Out, cmd, width)
		}
	})
	root.InitDefaultHelpCmd()
	help, _, _ := root.Find([]string{"help"}) // it was just added
	topic := help.Run
	help.Run = func(cmd *cobra.Command, args []string) {
		if slices.Equal(args, []string{"all"}) {
			printAllCommands(a.env.Out, root, max(terminalWidth(a.env.Out), 80))
		} else {
			topic(cmd, args)
		}
	}
}

func printAllCommands(out io.Writer, root *cobra.Command, width int) {
	for i, group := range commandGroups {
		fmt.Fprintln(out, group.title)
		for _, c := range root.Commands() {
			if groupOf(commandGroups, c.Name()) == i {
				printCommandTree(out, c, width)
			}
		}
	}
	fmt.Fprintln(out, "\nMore: tandem COMMAND --help; settings: tandem serve --help")
}

func printCommandTree(out io.Writer, c *cobra.Command, width int) {
	if !c.IsAvailableCommand() {
		return
	}
	printEntry(out, pathBelowRoot(c), c.Short, width)
	if c.Name() == "completion" { // its subcommands are the names of shells
		return
	}
	for _, sub := range c.Commands() {
		printCommandTree(out, sub, width)
	}
}

func pathBelowRoot(c *cobra.Command) string { return strings.TrimPrefix(c.CommandPath(), "tandem ") }

// printEntry prints a name, and its description in a column.
func printEntry(out io.Writer, name, text string, width int) {
	const column = 26
	if name = "  " + name; len(name) >= column {
		fmt.Fprintln(out, name)
		name = ""
	}
	io.WriteString(out, hanging(fmt.Sprintf("%-*s", column, name), text, width))
}

func printCommandHelp(out io.Writer, cmd *cobra.Command, width int) {
	description := cmd.Long
	if !strings.HasPrefix(description, cmd.Short) {
		description = cmd.Short + ".\n" + description
	}
	for paragraph := range strings.Lines(description) {
		io.WriteString(out, hanging("", paragraph, width))
	}
	fmt.Fprintf(out, "\nUsage: %s\n", cmd.UseLine())
	if lines := examples[pathBelowRoot(cmd)]; lines != nil {
		fmt.Fprintf(out, "\nExamples\n  %s\n", strings.Join(lines, "\n  "))
	}
	if cmd.HasAvailableSubCommands() {
		fmt.Fprintln(out, "\nCommands")
		for _, sub := range cmd.Commands() {
			printCommandTree(out, sub, width)
		}
	}
	settings, names := cmd.Root().PersistentFlags(), relevant(cmd)
	printFlagGroup(out, "Flags", cmd.LocalFlags(), width, func(name string) bool { return name != "help" && settings.Lookup(name) != cmd.Flag(name) })
	switch {
	case cmd.Name() == "serve":
		for i, group := range slices.Backward(settingGroups) { // the common ones end up on the screen
			printFlagGroup(out, group.title, settings, width, func(name string) bool { return groupOf(settingGroups, name) == i })
		}
	case names == nil:
		fmt.Fprintln(out, "\nAll settings of a node apply; see tandem serve --help.")
	case len(names) > 0:
		io.WriteString(out, "\n"+hanging("Settings: ", "--"+strings.Join(names, ", --")+"; see tandem serve --help.", width))
	}
}

func printFlagGroup(out io.Writer, title string, flags *pflag.FlagSet, width int, which func(name string) bool) {
	heading := "\n" + title + "\n"
	flags.VisitAll(func(f *pflag.Flag) {
		if !f.Hidden && which(f.Name) {
			io.WriteString(out, heading)
			heading = ""
			printEntry(out, flagSyntax(f), flagHelp(f), width)
		}
	})
}

// ollamaOnly are commands of Ollama that its own program can send to a node.
var ollamaOnly = []string{"cp", "create"}

// synonyms are the names that other programs have for a command.
var synonyms = map[string]string{"update": "upgrade", "rollback": "upgrade back", "downgrade": "upgrade back"}

// nestedCommands lists the commands of a name one level further down, those for models first.
func nestedCommands(cmd *cobra.Command, name string) (paths []string) {
	for _, group := range cmd.Commands() {
		for _, c := range group.Commands() {
			switch {
			case c.Name() != name || c.Hidden:
			case group.Name() == "models":
				paths = slices.Insert(paths, 0, c.CommandPath())
			default:
				paths = append(paths, c.CommandPath())
			}
		}
	}
	return paths
}

// suggestion follows the error for an unknown command; "" if there is none.
func suggestion(cmd *cobra.Command, typed string) string {
	if !cmd.HasParent() && slices.Contains(ollamaOnly, typed) {
		return fmt.Sprintf("\n`ollama %s` works on a node; set OLLAMA_HOST to its address", typed)
	}
	if meant := synonyms[typed]; meant != "" && !cmd.HasParent() {
		return fmt.Sprintf("\ndid you mean `tandem %s`?", meant)
	}
	if paths := nestedCommands(cmd, typed); len(paths) > 0 {
		return fmt.Sprintf("\ndid you mean `%s`?", strings.Join(paths, "` or `"))
	}
	cmd.SuggestionsMinimumDistance = 2
	if names := cmd.SuggestionsFor(typed); len(names) > 0 {
		return fmt.Sprintf("\ndid you mean `%s %s`?", cmd.CommandPath(), strings.Join(names[:min(len(names), 3)], "` or `"))
	}
	return ""
}
