package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/user"
	"path/filepath"
	"strconv"

	"github.com/spf13/cobra"

	"tandem/internal/platform"
)

// service is where the service of this user, or of the machine, has its files.
type service struct {
	system     bool
	unit       string // its definition
	config     string // file with the settings
	log        string // "": the manager keeps the log
	executable string
}

func (s *service) files() *service { return s }

// serviceManager is the service under systemd, launchd or Windows.
type serviceManager interface {
	files() *service
	// anyInstalled is this service, or the machine's if only that one is installed.
	anyInstalled() serviceManager
	// check refuses settings that the service could not keep.
	check(given map[string][]string) error
	// text is the service's definition.
	text() string
	write(given map[string][]string, force bool) error
	// start also restarts a service that runs.
	start(context.Context) error
	tell(w io.Writer, started bool)
	state(context.Context) (serviceState, error)
	remove(context.Context) error
}

var serviceManagers = map[string]func(s *service, environ []string) (serviceManager, error){
	"systemd": newSystemd, "launchd": newLaunchd, "scm": newWindowsService,
}

func (a *app) serviceCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "service", Short: "Run the node as a service of systemd, launchd or Windows: install, status, uninstall", Args: noArgs,
		Long: "The service starts at boot, or with the user's session, and restarts on failure. When it stops, running requests get 30 s to finish.\n" +
			"As root this is a system service; otherwise, or with --user, it is a user service. Windows has only a system service, for an administrator to install.\n" +
			"A system service has its own account and data on Linux (/var/lib/tandem) and Windows (%ProgramData%\\tandem), and on macOS those of the user who ran sudo.",
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() }}
	cmd.AddCommand(a.serviceInstallCommand(), a.serviceStatusCommand(), a.serviceUninstallCommand(), a.serviceRunCommand())
	return cmd
}

// newService finds the places of a service.
func (a *app) newService(ofUser bool) (serviceManager, error) {
	s := &service{system: os.Geteuid() <= 0 && !ofUser} // Windows has no user ids
	var err error
	if s.executable, err = os.Executable(); err != nil {
		return nil, err
	}
	if s.executable, err = platform.RealPath(s.executable); err != nil {
		return nil, err
	}
	return serviceManagers[a.serviceManager](s, a.env.Environ)
}

func userConfigDir(environ []string) (string, error) {
	if dir := lookup(environ, "XDG_CONFIG_HOME"); filepath.IsAbs(dir) {
		return dir, nil
	}
	home := lookup(environ, "HOME")
	if !filepath.IsAbs(home) {
		return "", errors.New("HOME is not set; a user service needs it")
	}
	return filepath.Join(home, ".config"), nil
}

func (a *app) serviceInstallCommand() *cobra.Command {
	var ofUser, onlyPrint, noStart, force, takeOver, asJSON bool
	cmd := &cobra.Command{Use: "install [SETTINGS]", Short: "Install the service with the given settings and start it", Args: noArgs,
		Long: "Settings are taken from flags, NODE_ variables and --config or the node's stored ones, and written to a file that other users cannot read:\n" +
			"/etc/tandem/config.yaml, or ~/.config/tandem/config.yaml, or on Windows %ProgramData%\\tandem\\config.yaml.\n" +
			"Change them with `tandem config set`, then run this command again without settings to restart the service.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			m, err := a.newService(ofUser)
			if err != nil {
				return err
			}
			s := m.files()
			given, err := a.givenSettings()
			if err != nil {
				return err
			}
			if err := s.settle(given, a.home()); err != nil {
				return err
			}
			var moving *takeover
			if _, ok := m.(systemd); ok && s.system && !onlyPrint {
				var choice *bool
				if cmd.Flags().Changed("take-over") {
					choice = &takeOver
				}
				if moving, err = a.planTakeover(cmd.Context(), given, choice); err != nil {
					return err
				}
			}
			var becomesService string // a data directory
			if _, ok := m.(systemd); !ok || !s.system {
				c, _, _ := a.ownConfig() // givenSettings has checked it
				becomesService = c.DataDir
			} else if moving != nil {
				becomesService = moving.from
			}
			if err := errors.Join(s.inherit(given, becomesService), s.settle(given, a.home())); err != nil {
				return err
			}
			if err := m.check(given); err != nil {
				return usageError{err}
			}
			if onlyPrint {
				text := m.text()
				if _, ok := m.(systemd); ok && s.system && modelsDirOf(given) != "" {
					text += "\n" + modelsDropInText(modelsDirOf(given))
				}
				_, err := io.WriteString(a.env.Out, text)
				return err
			}
			if err := m.write(given, force); err != nil {
				return err
			}
			if moving != nil {
				account, err := user.Lookup(serviceUser)
				if err != nil {
					return err
				}
				if err := moving.run(cmd.Context(), account); err != nil {
					return err
				}
				fmt.Fprintf(a.env.Err, "moved %s to %s\n", moving.from, moving.to)
			}
			if !noStart {
				if err := m.start(cmd.Context()); err != nil {
					return fmt.Errorf("%s is written, but not started: %w", s.unit, err)
				}
			}
			if asJSON {
				return printJSON(a.env.Out, map[string]any{"unit": s.unit, "config": s.config, "started": !noStart})
			}
			if !noStart {
				if address := serviceAddress(cmd.Context(), m, terminalWidth(a.env.Out) > 0); address != "" {
					fmt.Fprintf(a.env.Out, "web UI    %s\n", address)
				}
			}
			m.tell(a.env.Out, !noStart)
			return nil
		}}
	cmd.Flags().BoolVar(&ofUser, "user", false, "install a user service, even as root")
	cmd.Flags().BoolVar(&onlyPrint, "print", false, "print the service's definition and change nothing")
	cmd.Flags().BoolVar(&noStart, "no-start", false, "write the files without starting the service")
	cmd.Flags().BoolVar(&force, "force", false, "overwrite existing settings")
	cmd.Flags().BoolVar(&takeOver, "take-over", false, "move your node, or the one in --data-dir, to the system service of Linux; without the flag, a terminal asks")
	return jsonFlag(cmd, &asJSON)
}

// serviceState is what `service status --json` prints.
type serviceState struct {
	Unit      string `json:"unit"`
	Config    string `json:"config"`
	Installed bool   `json:"installed"`
	Enabled   string `json:"enabled,omitempty"`
	Active    string `json:"active,omitempty"`
	Sub       string `json:"sub,omitempty"`
	PID       int    `json:"pid,omitempty"`
	Restarts  int    `json:"restarts,omitempty"`
	Since     string `json:"since,omitempty"`
	Status    string `json:"status,omitempty"` // in the node's words
	Log       string `json:"log,omitempty"`
}

func (a *app) serviceStatusCommand() *cobra.Command {
	var ofUser, asJSON bool
	cmd := &cobra.Command{Use: "status", Short: "Show whether the service is installed and running", Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := a.newService(ofUser)
			if err != nil {
				return err
			}
			if !ofUser {
				s = s.anyInstalled()
			}
			st, err := s.state(cmd.Context())
			if err != nil {
				return err
			}
			if asJSON {
				return printJSON(a.env.Out, st)
			}
			if !st.Installed {
				return line("no service is installed: there is no %s; `tandem service install` installs one", st.Unit)(a.env.Out)
			}
			t := newTable(a.env.Out, "unit", st.Unit)
			t.row("settings", st.Config)
			t.row("state", st.Active+" ("+st.Sub+"), "+st.Enabled)
			if st.PID != 0 {
				if address := serviceAddress(cmd.Context(), s, terminalWidth(a.env.Out) > 0); address != "" {
					t.row("web UI", address)
				}
			}
			if st.Log != "" { // only systemd knows the rest
				t.row("process", strconv.Itoa(st.PID))
				t.row("log", st.Log)
				return t.flush()
			}
			t.row("since", st.Since)
			t.row("process", fmt.Sprintf("%d, restarted %d times", st.PID, st.Restarts))
			t.row("node", st.Status)
			return t.flush()
		}}
	cmd.Flags().BoolVar(&ofUser, "user", false, "select the user service, even as root")
	return jsonFlag(cmd, &asJSON)
}

func (a *app) serviceUninstallCommand() *cobra.Command {
	var ofUser, purge, asJSON bool
	cmd := &cobra.Command{Use: "uninstall", Short: "Stop the service and remove its definition, keeping settings and data", Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			m, err := a.newService(ofUser)
			if err != nil {
				return err
			}
			if purge {
				return a.purgeService(cmd.Context(), m, asJSON)
			}
			if err := m.remove(cmd.Context()); err != nil {
				return err
			}
			s := m.files()
			if asJSON {
				return printJSON(a.env.Out, map[string]string{"removed": s.unit, "kept": s.config})
			}
			if s.unit == packagedService.unit {
				return line("stopped and disabled the service; the package, %s and the data directory remain", s.config)(a.env.Out)
			}
			return line("removed %s; %s and the data directory remain", s.unit, s.config)(a.env.Out)
		}}
	cmd.Flags().BoolVar(&ofUser, "user", false, "select the user service, even as root")
	cmd.Flags().BoolVar(&purge, "purge", false, "also delete its settings, identity, prefix cache and models, but save those that cannot be downloaded again; Linux only")
	return jsonFlag(cmd, &asJSON)
}
