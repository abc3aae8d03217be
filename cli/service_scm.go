package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"tandem/internal/platform"
	"tandem/internal/platform/autostart"
)

// windowsService runs a copy of this program that only administrators can replace, under an
// account of its own, which can write only its data and its log.
type windowsService struct {
	*service
	scm     autostart.Control
	program string // the copy
	data    string // the default data directory
	users   string // the directory of the users' profiles
}

func newWindowsService(s *service, _ []string) (serviceManager, error) {
	if !s.system {
		return nil, usageError{errors.New("--user: Windows has only a system service; omit the flag")}
	}
	w := windowsService{service: s}
	programs, data, users, err := w.scm.Places()
	dir := filepath.Join(data, "tandem")
	s.unit, s.config, s.log = "Windows service "+autostart.Name, filepath.Join(dir, "config.yaml"), filepath.Join(dir, "log", "tandem.log")
	w.program, w.data, w.users = filepath.Join(programs, "tandem", "tandem.exe"), filepath.Join(dir, "data"), users
	return w, err
}

func (w windowsService) anyInstalled() serviceManager { return w }

func (w windowsService) check(given map[string][]string) error {
	const separator = string(filepath.Separator)
	for _, path := range slices.Concat(givenFiles(given), given["data-dir"]) {
		if strings.HasPrefix(strings.ToLower(filepath.Clean(path)+separator), strings.ToLower(w.users+separator)) {
			return fmt.Errorf("%s: the service has its own account and cannot access %s; use a location outside it", path, w.users)
		}
	}
	return nil
}

func (w windowsService) text() string {
	return fmt.Sprintf("account  NT SERVICE\\%s\ncommand  \"%s\"\n", autostart.Name, strings.Join(w.runArguments(w.program), `" "`))
}

func (w windowsService) needAdministrator() error {
	err := w.scm.Allowed()
	if errors.Is(err, os.ErrPermission) {
		return errors.New(`only an administrator can change a service; open a terminal with "Run as administrator" and run this command there`)
	}
	return err
}

// dataDir is the one in the stored settings, or else the default.
func (w windowsService) dataDir() string {
	stored, _ := w.storedSettings() // there may be none yet
	if dir := stored.Given()["data-dir"]; len(dir) > 0 {
		return dir[0]
	}
	return w.data
}

func (w windowsService) write(given map[string][]string, force bool) error {
	if err := w.needAdministrator(); err != nil {
		return err
	}
	if err := w.scm.MakeDir(filepath.Dir(w.config), false); err != nil {
		return err
	}
	// The file names the data directory, so that --config is all that other commands need.
	before := w.dataDir()
	if _, err := os.Stat(w.config); len(given["data-dir"]) == 0 && (len(given) > 0 || err != nil) {
		given["data-dir"] = []string{before}
	}
	data := before
	if len(given) > 0 {
		data = given["data-dir"][0]
	}
	adoptSecret(given, platform.DataDir(), data)
	entries, _ := os.ReadDir(data)
	inUse := len(entries) > 0 && !strings.EqualFold(data, w.data) // its permissions stay as they are
	if inUse && !strings.EqualFold(data, before) {
		return usageError{fmt.Errorf("--data-dir: %s is not empty, and would be closed to all but the service and administrators; name a new directory", data)}
	}
	if !inUse {
		if err := w.scm.MakeDir(data, true); err != nil {
			return err
		}
	}
	if err := w.writeSettings(given, force); err != nil {
		return err
	}
	if err := errors.Join(w.scm.Share(w.config, false), w.scm.MakeDir(filepath.Dir(w.log), true), w.copyProgram()); err != nil {
		return err
	}
	return w.scm.Register(w.runArguments(w.program))
}

// adoptSecret lets a service that is to join a cluster use the secret in the user's data directory,
// where `tandem join` puts it, unless it has another one already.
func adoptSecret(given map[string][]string, usersData, ownData string) {
	users, err := os.ReadFile(filepath.Join(usersData, "secret"))
	own, _ := os.ReadFile(filepath.Join(ownData, "secret"))
	secret := strings.TrimSpace(string(users))
	if err == nil && len(given["join"]) > 0 && len(given["secret"]) == 0 && (len(own) == 0 || strings.TrimSpace(string(own)) == secret) {
		given["secret"] = []string{secret}
	}
}

// copyProgram moves an earlier copy aside: Windows can rename a running program, but not replace it.
func (w windowsService) copyProgram() error {
	code, err := os.ReadFile(w.executable)
	if err != nil {
		return err
	}
	old, err := os.ReadFile(w.program)
	if slices.Equal(old, code) {
		return nil
	}
	replaces := err == nil
	// Not atomicfile, whose files are private: this one inherits the directory's permissions.
	err = errors.Join(os.MkdirAll(filepath.Dir(w.program), 0o755), os.WriteFile(w.program+".new", code, 0o755))
	if err == nil && replaces {
		err = platform.Rename(w.program, w.program+".old")
	}
	if err != nil {
		return err
	}
	return platform.Rename(w.program+".new", w.program)
}

func (w windowsService) stop(ctx context.Context) error {
	return awaitService(ctx, "stop", func() (bool, error) {
		st, err := w.scm.Query()
		if err == nil && st.State == "running" {
			err = w.scm.Stop()
		}
		return st.State == "stopped", err
	})
}

func (w windowsService) start(ctx context.Context) error {
	if err := w.stop(ctx); err != nil {
		return err
	}
	err := startListening(ctx, w, w.scm.Start)
	os.Remove(w.program + ".old") // only an upgrade leaves one
	return err
}

func (w windowsService) tell(out io.Writer, started bool) {
	fmt.Fprintf(out, "program   %s\nsettings  %s\n", w.program, w.config)
	fmt.Fprintf(out, "data      %s  (the service has its own models and identity)\n", w.dataDir())
	fmt.Fprintln(out, "engine    for a GPU, run this as an administrator:  tandem engine install")
	if !started {
		fmt.Fprintln(out, "start it  net start", autostart.Name)
	}
	fmt.Fprintf(out, "log       %s  (shows the join command or code, and any generated API key)\n", w.log)
	fmt.Fprintf(out, "firewall  Windows does not ask about a service; this names the rules that it needs:  tandem doctor --config %s\n", w.config)
}

func (w windowsService) state(context.Context) (serviceState, error) {
	known, err := w.scm.Query()
	st := serviceState{Unit: w.unit, Config: w.config, Log: w.log, Installed: known.Installed, Sub: known.State, PID: known.PID}
	if st.Installed {
		st.Active = map[string]string{"stopped": "inactive", "starting": "activating", "running": "active", "stopping": "deactivating"}[known.State]
		st.Enabled = map[bool]string{false: "disabled", true: "enabled"}[known.AtBoot]
	}
	return st, err
}

func (w windowsService) remove(ctx context.Context) error {
	if st, err := w.scm.Query(); err != nil {
		return err
	} else if !st.Installed {
		return w.notInstalled()
	}
	if err := w.needAdministrator(); err != nil {
		return err
	}
	if err := w.stop(ctx); err != nil {
		return err
	}
	return w.scm.Remove()
}
