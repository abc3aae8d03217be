package cli

import (
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"tandem/internal/platform/autostart"
)

const (
	launchdLabel = "local." + autostart.Name
	daemonPlist  = "/Library/LaunchDaemons/" + launchdLabel + ".plist"
	// launchctlUnknownService and launchctlUnknownDomain are exit statuses; a user who is not
	// logged in at the screen has no domain.
	launchctlUnknownService, launchctlUnknownDomain = 113, 125
)

// launchd is the agent of this user, or a daemon. The daemon runs as the user who installed it
// with sudo, so it has that user's models and identity, and no privileges.
type launchd struct {
	*service
	domain   string
	account  *user.User // of the daemon; nil if sudo names none
	home     string
	dataHome string // XDG_DATA_HOME
}

func newLaunchd(s *service, environ []string) (serviceManager, error) {
	l := launchd{service: s, home: lookup(environ, "HOME"), dataHome: lookup(environ, "XDG_DATA_HOME")}
	if s.system {
		l.domain, s.unit, s.config = "system", daemonPlist, machineService.config
		if account, err := user.Lookup(lookup(environ, "SUDO_USER")); err == nil && account.Uid != "0" {
			l.account, l.home = account, account.HomeDir
		}
	} else {
		dir, err := userConfigDir(environ)
		if err != nil {
			return nil, err
		}
		l.domain = "gui/" + strconv.Itoa(os.Getuid())
		s.unit, s.config = filepath.Join(l.home, "Library/LaunchAgents", launchdLabel+".plist"), filepath.Join(dir, "tandem/config.yaml")
	}
	s.log = filepath.Join(l.home, "Library/Logs/tandem/tandem.log")
	return l, nil
}

func (l launchd) anyInstalled() serviceManager {
	daemon := &service{system: true, unit: daemonPlist, config: machineService.config, log: l.log}
	if l.installedOr(daemon) == daemon {
		l.service, l.domain = daemon, "system"
	}
	return l
}

func (l launchd) check(given map[string][]string) error {
	if l.system && l.account == nil {
		return errors.New("the daemon runs as the user who installs it, and never as root; run this with sudo from that user's account")
	}
	for _, path := range slices.Concat([]string{l.executable}, givenFiles(given), given["data-dir"], given["secret-file"]) {
		for _, folder := range []string{"Desktop", "Documents", "Downloads"} {
			if dir := filepath.Join(l.home, folder); strings.HasPrefix(path+"/", dir+"/") {
				return fmt.Errorf("%s: macOS does not let a service read %s; move it elsewhere", path, dir)
			}
		}
	}
	return nil
}

// text is the property list. launchd throttles the CPU and disk of a job that is not Interactive.
func (l launchd) text() string {
	text := func(value string) string {
		var b strings.Builder
		_ = xml.EscapeText(&b, []byte(value)) // a Builder cannot fail
		return "<string>" + b.String() + "</string>"
	}
	var b strings.Builder
	add := func(key, value string) { fmt.Fprintf(&b, "  <key>%s</key>%s\n", key, value) }
	add("Label", text(launchdLabel))
	arguments := ""
	for _, word := range l.runArguments(l.executable) {
		arguments += "\n    " + text(word)
	}
	add("ProgramArguments", "<array>"+arguments+"\n  </array>")
	if l.account != nil {
		add("UserName", text(l.account.Username))
	}
	environment := "<key>HOME</key>" + text(l.home)
	if l.dataHome != "" {
		environment += "<key>XDG_DATA_HOME</key>" + text(l.dataHome)
	}
	add("EnvironmentVariables", "<dict>"+environment+"</dict>")
	add("RunAtLoad", "<true/>")
	add("KeepAlive", "<dict><key>SuccessfulExit</key><false/></dict>")
	add("ExitTimeOut", "<integer>120</integer>")
	add("ProcessType", text("Interactive"))
	add("Umask", "<integer>63</integer>") // 077
	return xml.Header + `<!DOCTYPE plist PUBLIC "-//Apple//DTD PLIST 1.0//EN" "http://www.apple.com/DTDs/PropertyList-1.0.dtd">` +
		"\n<plist version=\"1.0\">\n<dict>\n" + b.String() + "</dict>\n</plist>\n"
}

func (l launchd) write(given map[string][]string, force bool) error {
	if err := l.writeSettings(given, force); err != nil {
		return err
	}
	if l.account != nil {
		uid, err := strconv.Atoi(l.account.Uid)
		if err == nil {
			err = os.Chown(l.config, uid, -1)
		}
		if err != nil {
			return err
		}
	}
	return writeWithDir(l.unit, []byte(l.text()), 0o644)
}

func (l launchd) target() string { return l.domain + "/" + launchdLabel }

// describe returns what launchd prints of the job; "" if it is not loaded.
func (l launchd) describe(ctx context.Context) (string, error) {
	text, err := runManager(ctx, "launchctl", "print", l.target())
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && (exit.ExitCode() == launchctlUnknownService || exit.ExitCode() == launchctlUnknownDomain) {
		return "", nil
	}
	return text, err
}

// unload waits for the job's end: bootout may return before it, and bootstrap fails until then.
func (l launchd) unload(ctx context.Context) error {
	if text, err := l.describe(ctx); text == "" {
		return err
	}
	const inProgress = 36
	_, err := runManager(ctx, "launchctl", "bootout", l.target())
	if exit, ok := errors.AsType[*exec.ExitError](err); err != nil && (!ok || exit.ExitCode() != inProgress) {
		return err
	}
	return awaitService(ctx, "stop", func() (bool, error) {
		text, err := l.describe(ctx)
		return text == "", err
	})
}

func (l launchd) start(ctx context.Context) error {
	if err := l.unload(ctx); err != nil {
		return err
	}
	return startListening(ctx, l, func() error {
		_, err := runManager(ctx, "launchctl", "enable", l.target())
		if err == nil {
			_, err = runManager(ctx, "launchctl", "bootstrap", l.domain, l.unit)
		}
		if err != nil && !l.system {
			return fmt.Errorf("%w; an agent needs a login at the screen, a daemon (install with sudo) does not", err)
		}
		return err
	})
}

func (l launchd) tell(w io.Writer, started bool) {
	fmt.Fprintf(w, "unit      %s\nsettings  %s\n", l.unit, l.config)
	if !started {
		fmt.Fprintln(w, "start it  run this command again without --no-start")
	}
	fmt.Fprintf(w, "log       %s  (shows the join command or code, and any generated API key)\n", l.log)
	if !l.system {
		fmt.Fprintln(w, "It runs while you are logged in. If macOS asks, allow it to use the local network.")
	}
}

// launchdProperty matches a property of the job itself; those of its parts are indented further.
var launchdProperty = regexp.MustCompile(`(?m)^\t([a-z ]+) = (.*)$`)

func (l launchd) state(ctx context.Context) (serviceState, error) {
	st := l.stateOfFiles()
	if !st.Installed {
		return st, nil
	}
	text, err := l.describe(ctx)
	st.Enabled, st.Active, st.Sub = "enabled", "inactive", "not loaded"
	job := map[string]string{}
	for _, m := range launchdProperty.FindAllStringSubmatch(text, -1) {
		job[m[1]] = m[2]
	}
	st.PID, _ = strconv.Atoi(job["pid"]) // 0 where it is none
	runs, _ := strconv.Atoi(job["runs"])
	switch st.Restarts = max(runs-1, 0); {
	case text == "":
	case st.PID > 0:
		st.Active, st.Sub = "active", job["state"]
	case job["last exit code"] == "(never exited)":
		st.Active, st.Sub = "activating", job["state"]
	default:
		st.Sub = job["state"]
	}
	return st, err
}

func (l launchd) remove(ctx context.Context) error {
	return l.removeUnit(func() error { return l.unload(ctx) })
}
