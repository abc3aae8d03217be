package cli

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"tandem/internal/need"
)

func TestLaunchdAgent(t *testing.T) {
	need.Program(t, "python3")
	bin, home := t.TempDir(), filepath.Join(t.TempDir(), "Zoë & <Al>")
	standIn, _ := filepath.Abs("testdata/launchctl.py")
	if err := os.WriteFile(bin+"/launchctl", fmt.Appendf(nil, "#!/bin/sh\nexec python3 -S '%s' \"$@\"\n", standIn), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	t.Setenv("LAUNCHCTL_STATE", bin+"/state")
	service := func(args ...string) (string, error) {
		var out bytes.Buffer
		a := &app{env: Env{Environ: []string{"HOME=" + home}, Out: &out}, flags: map[string][]string{}, serviceManager: "launchd"}
		root := &cobra.Command{SilenceErrors: true, SilenceUsage: true}
		a.addFlags(root.PersistentFlags())
		root.AddCommand(a.serviceCommand())
		root.SetArgs(append([]string{"service", args[0], "--user"}, args[1:]...))
		err := root.Execute()
		return out.String(), err
	}
	t.Cleanup(func() { service("uninstall") })
	state := func() (st serviceState) {
		out, err := service("status", "--json")
		if err != nil || json.Unmarshal([]byte(out), &st) != nil {
			t.Fatal(out, err)
		}
		return st
	}

	// An address that no other test takes while it is free.
	other, err := net.Listen("tcp", "127.0.94.1:0")
	if err != nil {
		t.Fatal(err)
	}
	install := []string{"install", "--model", "tandem-tiny", "--ctx", "256", "--listen", other.Addr().String(), "--gossip", "127.0.0.1:0", "--peer", "127.0.0.1:0", "--self-bench", "off"}
	if _, err := service(install...); err == nil || !strings.Contains(err.Error(), "another program listens") {
		t.Errorf("beside another node: %v", err)
	}
	other.Close()
	out, err := service(install...)
	st := state()
	if err != nil || st.Active != "active" || st.Sub != "running" || st.PID == 0 || !strings.Contains(out, st.Log) {
		t.Fatalf("%v: %s%+v", err, out, st)
	}
	if _, err := os.Stat(home + "/.local/share/tandem/node-id"); err != nil {
		t.Errorf("it does not use the user's data: %v", err)
	}

	if err := os.WriteFile(st.Config, []byte("listen: "+other.Addr().String()+"\nctx: banana\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	_, err = service("install")
	if log, _ := os.ReadFile(st.Log); err == nil || !strings.Contains(err.Error(), st.Log) || !bytes.Contains(log, []byte(`ctx: "banana"`)) {
		t.Errorf("a restart with a bad setting: %v; log: %s", err, log)
	}
	if _, err := service("uninstall"); err != nil || state().Installed {
		t.Errorf("uninstall: %v", err)
	}
	if _, err := os.Stat(bin + "/state"); err == nil {
		t.Error("the job is still loaded")
	}
}

func TestLaunchdDaemon(t *testing.T) {
	m, err := newLaunchd(&service{system: true, executable: "/usr/local/bin/tandem"}, []string{"HOME=/var/root", "SUDO_USER=root"})
	if err != nil || m.check(nil) == nil {
		t.Errorf("it would run as root: %v", err)
	}
	l := m.(launchd)
	l.account, l.home = &user.User{Username: "zoe"}, "/Users/zoe"
	if l.check(nil) != nil || l.check(map[string][]string{"model": {"/Users/zoe/Downloads/m.gguf"}}) == nil {
		t.Error("only a protected folder is to be refused")
	}
	read := exec.Command(need.Program(t, "python3"), "-S", "-c", `import plistlib, sys; j = plistlib.loads(sys.stdin.buffer.read()); print(j["UserName"], j["EnvironmentVariables"]["HOME"], j["ProgramArguments"][-1])`)
	read.Stdin = strings.NewReader(l.text())
	if out, err := read.CombinedOutput(); string(out) != "zoe /Users/zoe /etc/tandem/config.yaml\n" || l.target() != "system/local.tandem" {
		t.Errorf("%v: %s", err, out)
	}
}
