package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"tandem/atomicfile"
	"tandem/internal/logfile"
	"tandem/internal/platform"
	"tandem/node"
	"tandem/node/api"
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
			for i := range args {
				args[i] = strings.TrimPrefix(args[i], " ") // see protectNegativeValues
			}
			return a.changeSetting(cmd.Context(), args[0], args[1:], asJSON)
		}}
	return jsonFlag(cmd, &asJSON)
}

var negativeValue = regexp.MustCompile(`^-[0-9]`)

// protectNegativeValues puts a space before a value of `config set` such as -1, which would otherwise
// be parsed as a flag.
func protectNegativeValues(root *cobra.Command, args []string) []string {
	if !slices.ContainsFunc(args, negativeValue.MatchString) {
		return args
	}
	if cmd, _, err := root.Find(args); err != nil || cmd.CommandPath() != "tandem config set" {
		return args
	}
	protected := make([]string, len(args))
	for i, arg := range args {
		protected[i] = negativeValue.ReplaceAllString(arg, " $0")
	}
	return protected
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
	name := strings.ReplaceAll(strings.TrimLeft(strings.TrimSpace(typed), "-"), "_", "-")
	for _, f := range node.Flags() {
		if f.Name == name || f.Env == typed || f.Name == ollamaSettings[typed] {
			return f, nil
		}
	}
	return node.Flag{}, usageError{fmt.Errorf("NAME: %.64q is no setting; `tandem config` lists those of a node, and `tandem cluster` those of the cluster", typed)}
}

// changeSetting stores values, or without any removes the setting.
func (a *app) changeSetting(ctx context.Context, typed string, values []string, asJSON bool) error {
	setting, unknown := settingNamed(typed)
	if unknown != nil && values != nil {
		return unknown
	}
	if len(values) > 1 && !setting.List {
		return usageError{fmt.Errorf("%s: got %d values, but it takes one; put a value with spaces in quotes", setting.Name, len(values))}
	}
	file, err := a.settingsFile(ctx)
	if err != nil {
		return err
	}
	setting.Name = cmp.Or(setting.Name, typed) // a line that is no setting can be removed too
	stored := file.spellings(setting.Name)
	if unknown != nil && len(stored) == 0 {
		return unknown
	}
	changes := map[string][]string{}
	for _, spelling := range stored {
		changes[spelling] = nil
	}
	changes[setting.Name] = values
	if err := file.store(a, changes); err != nil {
		return err
	}
	if asJSON {
		return printJSON(a.env.Out, map[string]string{"name": setting.Name, "file": file.path})
	}
	switch {
	case values != nil:
		fmt.Fprintf(a.env.Out, "stored %s in %s\n", setting.Name, file.path)
	case len(stored) > 0:
		fmt.Fprintf(a.env.Out, "removed %s from %s\n", strings.Join(stored, " and "), file.path)
	default:
		return line("%s is not stored in %s; `tandem config` shows where its value comes from", setting.Name, file.path)(a.env.Out)
	}
	if unknown == nil && lookup(a.env.Environ, setting.Env) != "" && file.service == nil {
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

// read returns the stored settings. It returns none if the file is unreadable, which store reports.
func (f settingsFile) read() map[string][]string {
	data, _ := os.ReadFile(f.path)
	settings, _ := node.ReadYAML(data)
	return settings
}

// spellings lists the names under which the file has a setting, such as kv_ram for kv-ram.
func (f settingsFile) spellings(name string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(f.read())), func(stored string) bool {
		meant, err := settingNamed(stored)
		return stored != name && (err != nil || meant.Name != name)
	})
}

// store changes settings, unless a node could not start with the result. One without values is removed.
// It prints what a list has lost.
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
	losses := a.listLosses(f.read(), changes)
	if err := replaceKeepingOwner(f.path, data); err != nil {
		return f.explain(err)
	}
	a.printWarnings(losses)
	return nil
}

// listLosses has a sentence for each stored list from which changes drop items.
func (a *app) listLosses(stored, changes map[string][]string) (losses []string) {
	home := []string{"HOME=" + a.home()}
	before := node.Sources{YAML: stored, Env: home}.Given()
	after := node.Sources{YAML: changes, Env: home}.Given()
	for _, setting := range node.Flags() {
		if _, changed := changes[setting.Name]; !changed || !setting.List {
			continue
		}
		var dropped []string
		for _, item := range before[setting.Name] {
			if !slices.Contains(after[setting.Name], item) {
				dropped = append(dropped, describeItem(setting.Name, item))
			}
		}
		if len(dropped) > 0 {
			losses = append(losses, fmt.Sprintf("%s no longer has %s; to keep several values, give them all to one `tandem config set %[1]s`", setting.Name, strings.Join(dropped, ", ")))
		}
	}
	return losses
}

// describeItem names an item of a list without its credential.
func describeItem(setting, item string) string {
	switch setting {
	case "api-key":
		if key, err := api.ParseKey(item); err == nil {
			return "the earlier key " + cmp.Or(key.Name, key.Fingerprint())
		}
	case "upstream-key", "wake-command":
		if name, value, _ := strings.Cut(item, "="); strings.Trim(value, "=") != "" {
			return "the earlier value for " + name
		}
	default:
		return logfile.Redact(item, nil)
	}
	return "a hidden value"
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
