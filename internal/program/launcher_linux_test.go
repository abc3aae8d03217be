package program

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// upgradedService has 0.7.0 in its data directory, and a launcher of another version.
func upgradedService(t *testing.T, name, version string) (launcher *Process, upgraded string) {
	p := NewProcess(version, filepath.Join(t.TempDir(), "ann's data"), nil, nil)
	must(t, os.Mkdir(p.store.DataDir, 0o700))
	p.launcher = filepath.Join(t.TempDir(), name)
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
	must(t, exec.Command("sh", "-c", strings.TrimPrefix(command, "sudo ")).Run())
	if problem, _ := p.Problem(); problem != "" {
		t.Errorf("after %s: %s", command, problem)
	}
}

func TestAnOlderLauncherNeverRunsSilently(t *testing.T) {
	p, upgraded := upgradedService(t, "tandem", "0.6.0")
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
	for version, reported := range map[string]bool{"0.5.0-dev+ca7c5542": true, "0.6.0-dev+abc": false} {
		old, upgraded := upgradedService(t, "tandem", version)
		p := NewProcess("0.7.0", old.store.DataDir, nil, []string{launcherVariable + "=" + old.launcher})
		p.InspectLauncher(t.Context())
		if reported {
			mend(t, p)
			must(t, exec.Command("cmp", p.launcher, upgraded).Run())
		} else if problem, _ := p.Problem(); problem != "" {
			t.Error(problem)
		}
	}
}

func TestRootReplacesOnlyTheLauncher(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	for _, c := range []struct {
		name     string
		dirOwner int
		replaced bool
	}{{"tandem", 0, true}, {"other", 0, false}, {"tandem", 65534, false}} {
		p, upgraded := upgradedService(t, c.name, "0.5.0")
		must(t, os.Chown(filepath.Dir(p.launcher), c.dirOwner, -1))
		if file, _ := p.store.UpdateLauncher(p.launcher); file != "" {
			t.Error("a program that the node does not run was installed")
		}
		_, err := p.store.UpdateLauncher(upgraded)
		if same := exec.Command("cmp", p.launcher, upgraded).Run() == nil; same != c.replaced || err != nil {
			t.Errorf("not %+v: %v", c, err)
		}
	}
}
