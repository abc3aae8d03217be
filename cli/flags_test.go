package cli

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"tandem/node"
)

var update = flag.Bool("update", false, "rewrite docs/flags.md and testdata")

// flagsPage is docs/flags.md, from the commands that the program has.
func flagsPage() string {
	var b strings.Builder
	b.WriteString("<!-- made by `go test ./cli -run Flags -update` -->\n# Settings and commands\n\n" +
		"Every setting is a flag, an environment variable and a key of the YAML file that `--config` names (the flag's name). " +
		"Flags override the environment, which overrides the file. `tandem config` shows each value and its source. " +
		"An invalid value is reported with the allowed values and exit status 2.\n\n" +
		"Sizes need a unit (`1.5GiB` or `1,5GiB`), and token counts may end in `k` (`32k` is 32,768). " +
		"The file expands `${NAME}` and `${NAME:-default}` from the environment; a variable that is unset or empty is an error.\n\n" +
		"## Settings\n| flag | environment | default | description |\n|---|---|---|---|\n")
	for _, f := range node.Flags() {
		def := f.Default
		switch f.Name {
		case "name":
			def = "hostname"
		case "data-dir":
			def = "~/.local/share/tandem"
		}
		usage := f.Usage
		if f.Name == "wake-command" { // a command may have commas
			usage += "; repeatable"
		} else if f.List {
			usage += "; repeatable or comma-separated"
		}
		fmt.Fprintf(&b, "| `--%s %s` | `%s` | %s | %s |\n", f.Name, cell(f.Arg), f.Env, code(def), cell(usage))
	}
	b.WriteString("\n## Commands\nWithout a command, `tandem` is `tandem serve`. Commands that print a result take `--json`. Exit status: 0 on success, 1 on failure, 2 on a usage error.\n")
	describeCommands(&b, newRoot(Env{}))
	return b.String()
}

func describeCommands(b *strings.Builder, parent *cobra.Command) {
	for _, c := range parent.Commands() {
		if c.Hidden || c.Name() == "help" || c.Name() == "completion" {
			continue
		}
		fmt.Fprintf(b, "\n### %s\n%s.\n", strings.TrimSuffix(c.UseLine(), " [flags]"), c.Short)
		if c.Long != "" {
			fmt.Fprintf(b, "\n%s\n", c.Long)
		}
		head := "\n| flag | description |\n|---|---|\n"
		c.LocalNonPersistentFlags().VisitAll(func(f *pflag.Flag) {
			if f.Name == "help" || f.Usage == "print JSON" {
				return
			}
			b.WriteString(head)
			head = ""
			fmt.Fprintf(b, "| %s | %s |\n", code(flagSyntax(f)), cell(flagHelp(f)))
		})
		describeCommands(b, c)
	}
}

// cell keeps a text from ending a cell of a table.
func cell(s string) string { return strings.ReplaceAll(s, "|", "\\|") }

func code(s string) string {
	if s == "" {
		return ""
	}
	return "`" + cell(s) + "`"
}

func TestFlagsPage(t *testing.T) {
	const file = "../docs/flags.md"
	want := flagsPage()
	if *update {
		if err := os.WriteFile(file, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	got, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if string(got) != want {
		t.Errorf("%s is not what the program has; run go test ./cli -run Flags -update", file)
	}
}

func TestFlagsShowNoGoTypeAndOneDefault(t *testing.T) {
	goType := regexp.MustCompile(`(?i) (string|u?int|float|bool|duration)\w*$`)
	var visit func(c *cobra.Command)
	visit = func(c *cobra.Command) {
		c.LocalFlags().VisitAll(func(f *pflag.Flag) {
			if goType.MatchString(flagSyntax(f)) || flagHelp(f) != f.Usage && strings.Contains(f.Usage, "(default") {
				t.Errorf("%s %s: %s", c.CommandPath(), flagSyntax(f), flagHelp(f))
			}
		})
		for _, sub := range c.Commands() {
			visit(sub)
		}
	}
	visit(newRoot(Env{}))
}

// What pages and files for containers name exists.
func TestPagesNameSettingsThatExist(t *testing.T) {
	known := map[string]bool{"--config": true, "NODE_CONFIG": true}
	known["--gpus"], known["--device"], known["--quantize"] = true, true, true // of docker and ollama
	known["NODE_EXTRA_CA_CERTS"] = true                                        // of Node.js
	for _, f := range node.Flags() {
		known["--"+f.Name], known[f.Env] = true, true
	}
	var visit func(c *cobra.Command)
	visit = func(c *cobra.Command) {
		c.LocalNonPersistentFlags().VisitAll(func(f *pflag.Flag) { known["--"+f.Name] = true })
		for _, sub := range c.Commands() {
			visit(sub)
		}
	}
	visit(newRoot(Env{}))
	pages, err := filepath.Glob("../docs/*.md")
	if err != nil || len(pages) < 8 {
		t.Fatalf("%v: %v", err, pages)
	}
	for _, file := range append(pages, "../README.md", "../Dockerfile", "../compose.yaml") {
		data, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range unknownSettings(string(data), known) {
			t.Errorf("%s names %s, which is no setting and no flag of a command", file, name)
		}
	}
	if got := unknownSettings("`--kv-rum 0` `--kv-ram 0` $NODE_NOTHING NODE_SECRET", known); !slices.Equal(got, []string{"--kv-rum", "NODE_NOTHING"}) {
		t.Errorf("of planted names these were found: %v", got)
	}
}

// settingNames are flags that begin a piece of code, and variables.
var settingNames = regexp.MustCompile("`(--[a-z][a-z0-9-]*)|\\b(NODE_[A-Z_]+)\\b")

func unknownSettings(text string, known map[string]bool) []string {
	var out []string
	for _, m := range settingNames.FindAllStringSubmatch(text, -1) {
		if name := m[1] + m[2]; !known[name] {
			out = append(out, name)
		}
	}
	return out
}
