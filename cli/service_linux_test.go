package cli

import (
	"context"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"tandem/internal/need"
	"tandem/node"
	"tandem/node/engine/enginetest"
	"tandem/node/nodetest"
)

// The units that install writes are good in the eyes of systemd.
func TestUnitsAreValid(t *testing.T) {
	analyze := need.Program(t, "systemd-analyze")
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	for name, args := range map[string][]string{"system": {"verify"}, "user": {"verify", "--user"}} {
		s := systemd{&service{system: name == "system", executable: self, config: "/etc/tandem/config.yaml"}}
		file := filepath.Join(t.TempDir(), unitName)
		if err := os.WriteFile(file, []byte(s.text()), 0o644); err != nil {
			t.Fatal(err)
		}
		cmd := exec.Command(analyze, append(args, file)...)
		cmd.Env = append(os.Environ(), "XDG_RUNTIME_DIR="+t.TempDir())
		out, err := cmd.CombinedOutput()
		// Units of the machine that are broken by themselves are named, too.
		for l := range strings.Lines(string(out)) {
			if strings.Contains(l, unitName) {
				t.Errorf("%s: %s", name, l)
			}
		}
		if err != nil && strings.Contains(string(out), unitName) {
			t.Errorf("%s: %v: %s", name, err, out)
		}
	}
}

func TestServiceFiles(t *testing.T) {
	home := t.TempDir()
	env := []string{"HOME=" + home, "NODE_PARALLEL=2"}
	code, out, errs := run(t, env, "service", "install", "--user", "--no-start", "--ctx", "8192", "--model", "a", "--model", "b", "--secret", "a secret of \"sixteen\"")
	if code != 0 {
		t.Fatalf("%d, %s, %s", code, out, errs)
	}
	config := filepath.Join(home, ".config/tandem/config.yaml")
	info, err := os.Stat(config)
	if err != nil || info.Mode().Perm() != 0o600 {
		t.Fatalf("%v, %v: the settings hold the secret", err, info)
	}
	data, _ := os.ReadFile(config)
	settings, err := node.ReadYAML(data)
	if err != nil || settings["ctx"][0] != "8192" || settings["parallel"][0] != "2" || len(settings["model"]) != 2 || settings["secret"][0] != `a secret of "sixteen"` || settings["listen"] == nil {
		t.Errorf("%v, %v", err, settings)
	}
	unit, _ := os.ReadFile(filepath.Join(home, ".config/systemd/user", unitName))
	if !strings.Contains(string(unit), "Type=notify") || !strings.Contains(string(unit), "--config "+config) || strings.Contains(string(unit), "sixteen") {
		t.Errorf("%s", unit)
	}
	if code, _, errs := run(t, env, "service", "install", "--user", "--no-start", "--ctx", "16"); code != 2 || !strings.Contains(errs, "--force") {
		t.Errorf("settings were replaced: %d, %s", code, errs)
	}
	if code, _, errs := run(t, env, "service", "install", "--user", "--no-start", "--ctx", "banana"); code != 2 || !strings.Contains(errs, "--ctx") {
		t.Errorf("%d, %s", code, errs)
	}
	if code, out, _ := run(t, []string{"HOME=" + t.TempDir()}, "service", "status", "--user"); code != 0 || !strings.Contains(out, "no service is installed") {
		t.Errorf("%d, %s", code, out)
	}
	if code, _, errs := run(t, []string{"HOME=" + t.TempDir()}, "service", "uninstall", "--user"); code != 1 || !strings.Contains(errs, "no service is installed") {
		t.Errorf("%d, %s", code, errs)
	}
}

// The service runs in another folder, and that of the machine as another user.
func TestServiceSettingsMeanTheSame(t *testing.T) {
	t.Chdir(t.TempDir())
	dir, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile("key", []byte("a secret of sixteen\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	settings := func() map[string][]string {
		return map[string][]string{"secret-file": {"key"}, "model": {"qwen3:4b", "./a.gguf", "~/b.gguf"}, "ctx": {"8192"}}
	}
	models := []string{"qwen3:4b", dir + "/a.gguf", "/srv/me/b.gguf"}
	for _, tt := range []struct {
		system bool
		want   map[string][]string
	}{
		{false, map[string][]string{"secret-file": {dir + "/key"}, "model": models, "ctx": {"8192"}}},
		{true, map[string][]string{"secret": {"a secret of sixteen"}, "model": models, "ctx": {"8192"}}},
	} {
		s, got := systemd{&service{system: tt.system, executable: "/usr/bin/tandem"}}, settings()
		if err := s.settle(got, "/srv/me"); err != nil || !reflect.DeepEqual(got, tt.want) {
			t.Errorf("system %v: %v, %v", tt.system, got, err)
		}
		if err := s.check(got); err != nil {
			t.Error(err)
		}
		if err := s.check(map[string][]string{"model": {"/home/me/b.gguf"}}); (err != nil) != tt.system {
			t.Errorf("system %v: a model in a home folder: %v", tt.system, err)
		}
	}
}

// A service that runs takes new settings, too: `enable --now` would leave it as it is.
func TestServiceStartsWithNewSettings(t *testing.T) {
	bin := t.TempDir()
	if err := os.WriteFile(bin+"/systemctl", []byte("#!/bin/sh\necho \"$@\" >>"+bin+"/asked\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", bin)
	if code, _, errs := run(t, []string{"HOME=" + t.TempDir()}, "service", "install", "--user"); code != 0 {
		t.Fatal(errs)
	}
	asked, err := os.ReadFile(bin + "/asked")
	if want := "--user daemon-reload\n--user enable tandem.service\n--user restart tandem.service\n"; err != nil || string(asked) != want {
		t.Errorf("%q, %v", asked, err)
	}
}

// Without sudo, status finds the service of the machine if the user has none.
func TestServiceOfTheMachineIsFound(t *testing.T) {
	dir := t.TempDir()
	mine, machine := &service{unit: dir + "/mine"}, &service{unit: dir + "/machine"}
	if got := mine.installedOr(machine); got != mine {
		t.Errorf("none is there: %v", got)
	}
	for _, tt := range []*service{machine, mine} {
		if err := os.WriteFile(tt.unit, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		if got := mine.installedOr(machine); got != tt {
			t.Errorf("%v instead of %v", got, tt)
		}
	}
}

// systemd is told when the node serves, that it still does, and that it stops.
func TestNotifierTellsSystemd(t *testing.T) {
	dir, err := os.MkdirTemp("", "") // paths of sockets are short
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	socket, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: dir + "/n", Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	if err := socket.SetReadDeadline(time.Now().Add(nodetest.Patience)); err != nil {
		t.Fatal(err)
	}
	next := func() string {
		buf := make([]byte, 4096)
		n, err := socket.Read(buf)
		if err != nil {
			t.Fatal(err)
		}
		return string(buf[:n])
	}
	n := nodetest.Start(t, enginetest.Options{}, nil)
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		newNotifier([]string{"NOTIFY_SOCKET=" + dir + "/n", "WATCHDOG_USEC=20000", "WATCHDOG_PID=7"}, 7).run(ctx, n.Node)
	}()
	if got := next(); !strings.HasPrefix(got, "READY=1\nSTATUS=serving at 127.0.0.1:") {
		t.Errorf("first came %q", got)
	}
	if got := next(); !strings.HasPrefix(got, "WATCHDOG=1\n") {
		t.Errorf("then %q", got)
	}
	stop()
	for !strings.HasPrefix(next(), "STOPPING=1") {
	}
	n.Close()
	<-ended

	if quiet := newNotifier([]string{"NOTIFY_SOCKET=" + dir + "/n", "WATCHDOG_USEC=20000", "WATCHDOG_PID=8"}, 7); quiet.watchdog != 0 {
		t.Error("it answers the watchdog of another process")
	}
	if none := newNotifier(nil, 7); none.addr != nil {
		t.Error("it notifies though nobody asked")
	}
}
