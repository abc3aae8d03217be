package program

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// upgradedService has 0.7.0 in its data directory, and a launcher of another version.
func upgradedService(t *testing.T, version string) (launcher *Process, upgraded string) {
	p := NewProcess(version, filepath.Join(t.TempDir(), "ann's data"), nil, nil)
	must(t, os.Mkdir(p.store.DataDir, 0o700))
	p.launcher = filepath.Join(t.TempDir(), "tandem")
	must(t, os.WriteFile(p.launcher, []byte("#!/bin/sh\necho tandem "+version), 0o700))
	old, err := buildOf(p.launcher)
	must(t, err)
	b := addProgram(t, p.store, "the new program")
	must(t, p.store.Save(installedRecord, installed{b.SHA256, stampOf(p.launcher), "0.7.0", old.SHA256}))
	return p, p.store.Path(b.SHA256)
}

// mend runs the command of a Problem, which must end it.
func mend(t *testing.T, p *Process) {
	t.Helper()
	_, command := p.Problem()
	if command == "" {
		t.Fatal("no problem is reported")
	}
	asNode, isAsNode := strings.CutPrefix(command, fmt.Sprintf("sudo -u '#%d' ", os.Geteuid()))
	if !isAsNode && strings.Contains(command, "/"+Dir+"/") {
		t.Errorf("root uses the data directory: %s", command)
	}
	must(t, exec.Command("sh", "-c", strings.TrimPrefix(asNode, "sudo ")).Run())
	if problem, _ := p.Problem(); problem != "" {
		t.Errorf("after %s: %s", command, problem)
	}
}

func TestAnOlderLauncherNeverRunsSilently(t *testing.T) {
	p, upgraded := upgradedService(t, "0.6.0")
	must(t, os.Chtimes(p.launcher, time.Time{}, time.Unix(1, 0)))
	if p.installedFile() != upgraded {
		t.Error("a new timestamp brings the old release back")
	}
	must(t, os.WriteFile(p.launcher, []byte("another build"), 0o700))
	if p.installedFile() != "" {
		t.Error("the owner's program is passed over")
	}
	mend(t, p)
}

func TestLauncherThatReadsSettingsFirstIsReported(t *testing.T) {
	const release = "tandem-0.7.0-linux-arm64/tandem"
	t.Chdir(t.TempDir())
	must(t, os.Mkdir(filepath.Dir(release), 0o700))
	must(t, os.WriteFile(release, []byte("from the archive"), 0o700))
	for version, reported := range map[string]bool{"0.5.0-dev+ca7c5542": true, "0.6.0-dev+abc": false} {
		old, _ := upgradedService(t, version)
		p := NewProcess("0.7.0", old.store.DataDir, nil, []string{launcherVariable + "=" + old.launcher})
		p.InspectLauncher(t.Context())
		if reported {
			mend(t, p)
			must(t, exec.Command("cmp", p.launcher, release).Run())
		} else if problem, _ := p.Problem(); problem != "" {
			t.Error(problem)
		}
	}
}

func TestRootReplacesOnlyTheLauncher(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	own, err := os.Executable()
	must(t, err)
	build, err := buildOf(own)
	must(t, err)
	defer func(file string) { packageFiles = file }(packageFiles)
	for _, c := range []struct {
		name, script, digest string
		replaced             bool
	}{
		{"tandem", "", build.SHA256, true},
		{"tandem", "", strings.Repeat("0", 64), false},
		{"other", "", build.SHA256, false},
		{"tandem", "chown 65534 .", build.SHA256, false},
		{"tandem", "mv tandem other; ln -s other tandem", build.SHA256, false},
		{"tandem", "echo '#!/bin/sh' >tandem", build.SHA256, false}, // such as /etc/cron.daily/tandem
		{"tandem", `echo "$1" >package.list`, build.SHA256, false},
	} {
		store, dir := Store{t.TempDir()}, t.TempDir()
		launcher := filepath.Join(dir, c.name)
		packageFiles = filepath.Join(dir, "package.list")
		setUp := exec.Command("sh", "-ec", `cp "$0" "$1"; echo older >>"$1"; `+c.script, own, launcher)
		setUp.Dir = dir
		must(t, setUp.Run())
		must(t, store.Save(installedRecord, installed{SHA256: c.digest, Launcher: stampOf(launcher)}))
		if _, err := store.UpdateLauncher(own); hasDigest(launcher, build.SHA256) != c.replaced || err != nil {
			t.Errorf("not %+v: %v", c, err)
		}
	}
}
