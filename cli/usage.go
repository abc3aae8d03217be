package cli

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// asked are the settings by which a command finds the running node.
var asked = []string{"listen", "api-key", "tls-ca", "data-dir", "config"}

// relevant are the settings that matter to a command. All commands take all of them, but a
// list of forty would hide what a command is about; nil stands for all.
func relevant(cmd *cobra.Command) []string {
	switch strings.TrimPrefix(cmd.CommandPath(), "tandem") {
	case "", " serve", " config", " service install", " bench":
		return nil
	case " calc":
		return []string{"ctx", "parallel", "batch", "kv-type"}
	case " demo":
		return demoSettings
	case " doctor":
		return append([]string{"secret", "secret-file", "gossip", "peer", "advertise", "advertise-port", "tls-cert", "tls-key", "backends"}, asked...)
	case " engine", " engine install", " engine list", " engine remove":
		return []string{"data-dir", "config"}
	case " invite":
		return append([]string{"secret-file"}, asked...)
	case " join":
		return []string{"name", "engine", "data-dir", "config"}
	case " launch":
		return append([]string{"model"}, asked...)
	case " sim", " version":
		return []string{}
	}
	return asked
}

// printUsage shows how to call a command: what follows its description in `--help`.
func printUsage(cmd *cobra.Command) error {
	out := cmd.OutOrStderr()
	fmt.Fprintln(out, "Usage:")
	if cmd.Runnable() {
		fmt.Fprintf(out, "  %s\n", cmd.UseLine())
	}
	if cmd.HasAvailableSubCommands() {
		fmt.Fprintf(out, "  %s COMMAND\n\nCommands:\n", cmd.CommandPath())
		t := newTable(out)
		for _, c := range cmd.Commands() {
			if c.IsAvailableCommand() {
				t.row("  "+c.Name(), c.Short)
			}
		}
		if err := t.flush(); err != nil {
			return err
		}
	}
	settings := cmd.Root().PersistentFlags()
	names := relevant(cmd)
	if err := printFlags(out, "Flags:", cmd.LocalFlags(), func(f *pflag.Flag) bool { return settings.Lookup(f.Name) != f }); err != nil {
		return err
	}
	err := printFlags(out, "Settings:", settings, func(f *pflag.Flag) bool { return names == nil || slices.Contains(names, f.Name) })
	if len(names) > 0 {
		fmt.Fprintln(out, "\nNode settings also apply; `tandem serve --help` lists them.")
	}
	return err
}

func printFlags(out io.Writer, title string, flags *pflag.FlagSet, which func(*pflag.Flag) bool) error {
	t := newTable(out)
	flags.VisitAll(func(f *pflag.Flag) {
		if f.Hidden || !which(f) {
			return
		}
		if title != "" {
			fmt.Fprintf(out, "\n%s\n", title)
			title = ""
		}
		t.row("  "+flagSyntax(f), flagHelp(f))
	})
	return t.flush()
}

// valueByType replaces the names of Go types. A setting's type is already its placeholder.
var valueByType = map[string]string{
	"int": "N", "intSlice": "LIST", "int64": "N", "uint64": "N", "float64": "NUMBER", "float64Slice": "NUMBER", "duration": "TIME",
	"string": "TEXT", "stringArray": "TEXT", "stringSlice": "TEXT",
}

// valueByFlag has the placeholders of flags for which TEXT says too little.
var valueByFlag = map[string]string{
	"config": "FILE", "each": "FILE", "html": "FILE", "image": "FILE", "install-to": "FILE", "scenario": "FILE", "trace": "FILE", "write-log": "FILE",
	"disk": "BYTES", "disk-rate": "BYTES", "memory": "BYTES", "ram": "BYTES", "weights": "BYTES",
	"backend": "NAME", "format": "NAME", "model": "NAME", "steps": "mixed|apart", "transfers": "on|off", "stages": "auto|off|N",
	"disagg": "LIST", "nodes": "LIST", "outages": "LIST", "policy": "LIST",
	"goodput": "RATE", "link": "RATE", "mirror": "URL", "out": "DIR", "rtt": "TIME", "sha256": "DIGEST",
}

// flagSyntax is how a flag is written, as in "-n, --limit N".
func flagSyntax(f *pflag.Flag) string {
	syntax := "--" + f.Name
	if f.Shorthand != "" {
		syntax = "-" + f.Shorthand + ", " + syntax
	}
	kind := f.Value.Type()
	if kind == "bool" {
		return syntax
	}
	value := cmp.Or(valueByType[kind], kind)
	if value == "TEXT" {
		value = cmp.Or(valueByFlag[f.Name], value)
	}
	return syntax + " " + value
}

// flagHelp adds the default unless it is zero, which stands for one that the text describes.
func flagHelp(f *pflag.Flag) string {
	def := strings.Trim(f.DefValue, "[]")
	if slices.Contains([]string{"", "false", "0", "0s"}, def) {
		return f.Usage
	}
	return f.Usage + " (default " + def + ")"
}
