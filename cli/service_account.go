package cli

import (
	"context"
	"os"
	"os/user"
	"strings"

	"tandem/internal/platform/autostart"
	"tandem/node"
)

// The account and the files of the system service under systemd.
const (
	serviceUser       = autostart.Name
	serviceDataDir    = "/var/lib/tandem"
	serviceCacheDir   = "/var/cache/tandem"
	serviceRuntimeDir = "/run/tandem"
	// dynamicDataDir is where releases up to 0.3.0 have their data. systemd moves it at the next start.
	dynamicDataDir = "/var/lib/private/tandem"
	suspendRule    = "/etc/polkit-1/rules.d/50-tandem.rules"
)

// generatedMark is in the first line of a file that `service install` may replace or remove.
const generatedMark = "Written by `tandem service install`."

const suspendRuleText = "// " + generatedMark + `
polkit.addRule(function (action, subject) {
  var actions = ["org.freedesktop.login1.suspend", "org.freedesktop.login1.suspend-multiple-sessions"];
  if (subject.user == "` + serviceUser + `" && actions.indexOf(action.id) >= 0) return polkit.Result.YES;
});
`

func removeGenerated(file string) error {
	if text, _ := os.ReadFile(file); !strings.Contains(string(text), generatedMark) {
		return nil
	}
	return os.Remove(file)
}

func hasStaticUser(ctx context.Context) bool {
	_, err := runManager(ctx, "getent", "-s", "files", "passwd", serviceUser)
	return err == nil
}

// createUser creates the service's account. D-Bus refuses a dynamic one, which so cannot suspend.
func (s systemd) createUser(ctx context.Context) error {
	if hasStaticUser(ctx) {
		return nil
	}
	if _, err := user.Lookup(serviceUser); err == nil { // the dynamic user exists while its service runs
		if err := s.systemctl(ctx, "stop", unitName); err != nil {
			return err
		}
	}
	_, err := runManager(ctx, "useradd", "--system", "--user-group", "--no-create-home", "--home-dir", serviceDataDir, "--shell", "/usr/sbin/nologin", serviceUser)
	if err != nil || !exists(dynamicDataDir) {
		return err
	}
	// Recent systemd stores a dynamic user's files as nobody, and would leave them so outside its private directory.
	_, err = runManager(ctx, "chown", "-R", serviceUser+":", dynamicDataDir)
	return err
}

// grantSuspend gives the service the right to suspend exactly if its stored settings need it.
func (s systemd) grantSuspend() error {
	stored, err := s.storedSettings()
	if err != nil {
		return err
	}
	if c, _, _ := node.LoadConfig(stored); c.SleepAfter == 0 { // the service logs what is wrong with them
		return removeGenerated(suspendRule)
	}
	return writeWithDir(suspendRule, []byte(suspendRuleText), 0o644)
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}
