package cli

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"tandem/atomicfile"
	"tandem/internal/platform"
	"tandem/node"
)

func (a *app) configCommand() *cobra.Command {
	var asJSON, ofRunning bool
	cmd := &cobra.Command{Use: "config [NODE]", Short: "Show every setting with its value and source, or store one", Args: exactArgs(0, 1, "NODE, or nothing"),
		Long:              "Without NODE or --running, it shows what a start with this command's flags would use.",
		ValidArgsFunction: a.completeNodes,
		RunE: func(cmd *cobra.Command, args []string) error {
			_, settings, err := a.ownConfig()
			if err == nil && (ofRunning || len(args) > 0) {
				settings, err = a.runningSettings(cmd.Context(), args)
			}
			if err != nil {
				return err
			}
			if asJSON {
				return printJSON(a.env.Out, settings)
			}
			t := newTable(a.env.Out, "SETTING", "VALUE", "FROM")
			for _, s := range settings {
				t.row(s.Name, s.Value, s.Origin)
			}
			err = t.flush()
			printWrapped(a.env.Err, ignoredOllamaSettings(a.env.Environ))
			return err
		}}
	cmd.Flags().BoolVar(&ofRunning, "running", false, "show the settings of the running node")
	cmd.AddCommand(a.configSetCommand(), a.configUnsetCommand())
	return jsonFlag(cmd, &asJSON)
}

func (a *app) runningSettings(ctx context.Context, args []string) (settings []node.Setting, err error) {
	c, _, err := a.config()
	if err != nil {
		return nil, err
	}
	client := newClient(c)
	t, err := findTarget(ctx, client, args)
	if err != nil {
		return nil, err
	}
	if err = client.get(ctx, t.path("/admin/config"), &settings); isNotFound(err) {
		err = fmt.Errorf("%s runs an older version, which does not report its settings; upgrade it", t.subject())
	}
	return settings, err
}

func (a *app) configSetCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{Use: "set NAME VALUE...", Short: "Store a setting for every later start of this machine's node", Args: exactArgs(2, 1024, "NAME VALUE, as in `listen 0.0.0.0`"),
		Long: "NAME is a flag of `tandem serve` without its dashes. A flag or a NODE_ variable overrides the stored value.\n" +
			"It goes to the service's settings if there is a service, and else to settings.yaml in the data directory.",
		ValidArgsFunction: completeSettings,
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.changeSetting(cmd.Context(), args[0], args[1:], asJSON)
		}}
	return jsonFlag(cmd, &asJSON)
}

func (a *app) configUnsetCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{Use: "unset NAME", Short: "Remove a stored setting", Args: exactArgs(1, 1, "the NAME of a setting"), ValidArgsFunction: completeSettings,
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.changeSetting(cmd.Context(), args[0], nil, asJSON)
		}}
	return jsonFlag(cmd, &asJSON)
}

func completeSettings(_ *cobra.Command, args []string, _ string) (names []string, _ cobra.ShellCompDirective) {
	if len(args) > 0 {
		return nil, cobra.ShellCompDirectiveDefault
	}
	for _, f := range node.Flags() {
		names = append(names, f.Name)
	}
	return names, cobra.ShellCompDirectiveNoFileComp
}

// settingNamed accepts a setting's name also as its flag, its variable, or Ollama's variable.
func settingNamed(typed string) (node.Flag, error) {
	name := strings.ReplaceAll(strings.TrimLeft(typed, "-"), "_", "-")
	for _, f := range node.Flags() {
		if f.Name == name || f.Env == typed || f.Name == ollamaSettings[typed] {
			return f, nil
		}
	}
	return node.Flag{}, usageError{fmt.Errorf("NAME: %.64q is no setting; `tandem config` lists those of a node, and `tandem cluster` those of the cluster", typed)}
}

// changeSetting stores values, or without any removes the setting.
func (a *app) changeSetting(ctx context.Context, typed string, values []string, asJSON bool) error {
	setting, err := settingNamed(typed)
	if err != nil {
		return err
	}
	if len(values) > 1 && !setting.List {
		return usageError{fmt.Errorf("%s: got %d values, but it takes one; put a value with spaces in quotes", setting.Name, len(values))}
	}
	file, err := a.settingsFile(ctx)
	if err != nil {
		return err
	}
	if err := file.store(a, map[string][]string{setting.Name: values}); err != nil {
		return err
	}
	if asJSON {
		return printJSON(a.env.Out, map[string]string{"name": setting.Name, "file": file.path})
	}
	verb := "stored %s in %s\n"
	if values == nil {
		verb = "removed %s from %s\n"
	}
	fmt.Fprintf(a.env.Out, verb, setting.Name, file.path)
	if lookup(a.env.Environ, setting.Env) != "" && file.service == nil {
		fmt.Fprintf(a.env.Out, "%s is set in this shell, and overrides it\n", setting.Env)
	}
	return line("%s", file.whenItApplies())(a.env.Out)
}

// settingsFile is the file that this machine's node reads at its start.
type settingsFile struct {
	path    string
	service serviceManager // whose file it is, or nil
	dataDir string         // in which it is, or ""
}

func (a *app) settingsFile(ctx context.Context) (settingsFile, error) {
	if path := a.namedConfigFile(); path != "" {
		return settingsFile{path: path}, nil
	}
	given := a.givenSources()
	c, _, _ := node.LoadConfig(given) // only the directory is needed
	if given.Given()["data-dir"] == nil {
		if m := a.serviceInUse(ctx, c.DataDir); m != nil {
			return settingsFile{path: m.files().config, service: m}, nil
		}
	}
	return storedIn(c.DataDir)
}

func storedIn(dataDir string) (settingsFile, error) {
	err := node.CreateDataDir(dataDir)
	return settingsFile{path: node.StoredSettings(dataDir), dataDir: dataDir}, err
}

// serviceInUse is the service that runs, or else an installed one of this user, unless a node without
// a service runs in dataDir. It is nil if there is none.
func (a *app) serviceInUse(ctx context.Context, dataDir string) serviceManager {
	m, err := a.newService(false)
	if err != nil {
		return nil
	}
	if st, _ := m.anyInstalled().state(ctx); st.Active == "active" { // an error leaves it unknown
		return m.anyInstalled()
	}
	if st, _ := m.state(ctx); st.Installed && exists(m.files().config) && !isInUse(dataDir) {
		return m
	}
	return nil
}

func (f settingsFile) whenItApplies() string {
	switch {
	case f.service == nil:
		return "it applies from the node's next start"
	case f.service.files().system && os.Geteuid() == 0:
		return "`sudo tandem service install` restarts the service with it"
	}
	return "`tandem service install` restarts the service with it"
}

// store changes settings, unless a node could not start with the result. One without values is removed.
func (f settingsFile) store(a *app, changes map[string][]string) error {
	if changes["data-dir"] != nil && f.dataDir != "" {
		return usageError{errors.New("data-dir: the settings are stored in that directory; set NODE_DATA_DIR instead, or move only the models with `tandem config set models-dir DIR`")}
	}
	if err := (&service{}).settle(changes, a.home()); err != nil {
		return err
	}
	data, err := os.ReadFile(f.path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return f.explain(err)
	}
	for _, name := range slices.Sorted(maps.Keys(changes)) {
		if data, err = node.EditYAML(data, name, changes[name]); err != nil {
			return usageError{fmt.Errorf("%s: %w", f.path, err)}
		}
	}
	if err := f.check(a, data, changes); err != nil {
		return usageError{err}
	}
	return f.explain(replaceKeepingOwner(f.path, data))
}

// check refuses a new value that is wrong, or that contradicts another one. Faults that the file had
// before do not count, so that each can be corrected by itself.
func (f settingsFile) check(a *app, edited []byte, changes map[string][]string) error {
	var environ []string // without its settings, which would hide the file's
	for _, variable := range a.env.Environ {
		if !strings.HasPrefix(variable, "NODE_") {
			environ = append(environ, variable)
		}
	}
	faults := func(data []byte) []string {
		settings, err := node.ReadYAML(data)
		if err == nil {
			_, _, err = node.LoadConfig(node.Sources{YAML: settings, YAMLName: filepath.Base(f.path), Env: environ, Auto: true})
		}
		if err == nil {
			return nil
		}
		return strings.Split(err.Error(), "\n")
	}
	current, _ := os.ReadFile(f.path) // store has read it
	before := faults(current)
	if added := slices.DeleteFunc(faults(edited), func(fault string) bool { return slices.Contains(before, fault) }); len(added) > 0 {
		return errors.New(strings.Join(added, "\n"))
	}
	if f.service == nil {
		return nil
	}
	set := maps.Clone(changes)
	maps.DeleteFunc(set, func(_ string, values []string) bool { return values == nil })
	return f.service.check(set)
}

func (f settingsFile) explain(err error) error {
	if errors.Is(err, fs.ErrPermission) && f.service != nil {
		return fmt.Errorf("%w; these are the system service's settings, so run the command with sudo", err)
	}
	return err
}

// replaceKeepingOwner writes a private file for the account that reads it now, also under sudo.
func replaceKeepingOwner(path string, data []byte) error {
	if target, err := platform.RealPath(path); err == nil {
		path = target
	}
	like, err := os.Stat(path)
	if err != nil {
		if like, err = os.Stat(filepath.Dir(path)); err != nil {
			return err
		}
	}
	f, err := atomicfile.Create(path)
	if err != nil {
		return err
	}
	defer atomicfile.Discard(f)
	if _, err := f.Write(data); err != nil {
		return err
	}
	if err := platform.GiveTo(f, like); err != nil {
		return err
	}
	return atomicfile.Commit(f, path)
}
