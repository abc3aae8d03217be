package program

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func addProgram(t testing.TB, s Store, content string) Build {
	t.Helper()
	b := Build{Platform: "any", SHA256: fmt.Sprintf("%x", sha256.Sum256([]byte(content))), Size: int64(len(content))}
	if err := s.Add(b, func(w io.Writer) error { _, err := io.WriteString(w, content); return err }); err != nil {
		t.Fatal(err)
	}
	return b
}

func issued(t testing.TB, s Store) (signed Signed) {
	t.Helper()
	if err := s.Issue("0.6.0", []Build{addProgram(t, s, "a program")}, time.Now()); err != nil || !s.Load(OrderRecord, &signed) {
		t.Fatal("no order was stored: ", err)
	}
	return signed
}

func TestOnlyAllowedKeysCount(t *testing.T) {
	desk, attic := Store{t.TempDir()}, Store{t.TempDir()}
	signed := issued(t, desk)
	_, key, err := signed.Open()
	must(t, err)
	expect := func(machine string, want bool) {
		t.Helper()
		if got, err := attic.Admit(key, Machine{ID: machine}); got != want || err != nil {
			t.Errorf("%s is admitted: %v, want %v (%v)", machine, got, want, err)
		}
	}
	expect("desk", false)
	must(t, attic.SetAllowed(key, true))
	expect("desk", true)
	expect("clone", false)
	must(t, attic.SetAllowed(key, true))
	expect("clone", true)
	must(t, attic.SetAllowed(key, false))
	expect("clone", false)
	signed.Order = []byte(strings.Replace(string(signed.Order), "0.6.0", "0.7.0", 1))
	if _, _, err := signed.Open(); err == nil {
		t.Error("a changed order was accepted")
	}
}

func TestAChangedProgramIsNotStored(t *testing.T) {
	s := Store{t.TempDir()}
	b := Build{SHA256: strings.Repeat("0", 64), Size: 1}
	err := s.Add(b, func(w io.Writer) error { _, err := w.Write([]byte{1}); return err })
	if left, _ := os.ReadDir(filepath.Join(s.DataDir, Dir)); err == nil || len(left) > 0 {
		t.Errorf("%v remains, with the error %v", left, err)
	}
}

func TestIsOlder(t *testing.T) {
	for pair, want := range map[[2]string]bool{
		{"0.5.0", "0.10.0-dev+abc"}: true, {"1.0.0", "0.9.0"}: false, {"0.5.0-dev+b", "0.5.0"}: true, {"0.5.0+a-b", "0.5.0"}: false, {"dev", "0.5.0"}: false, {"0.5.0", "dev"}: false,
	} {
		if IsOlder(pair[0], pair[1]) != want {
			t.Errorf("IsOlder%q is not %v", pair, want)
		}
	}
}

func TestCommitsOrderDevelopmentBuilds(t *testing.T) {
	defer func(before string) { committed = before }(committed)
	committed = "200"
	for _, c := range []struct {
		version   string
		committed int64
		older     bool
	}{{"0.6.0-dev+b", 100, true}, {"0.6.0-dev+b", 300, false}, {"dev", 0, true}, {"0.6.0", 0, false}, {"0.5.1", 300, true}} {
		if (Order{Version: c.version, Committed: c.committed}).Precedes("0.6.0-dev+a") != c.older {
			t.Errorf("not %+v", c)
		}
	}
}

func TestGoingBackNeedsAProgramThatReadsTheData(t *testing.T) {
	s := Store{t.TempDir()}
	if s.IssueBack(time.Now()) == nil {
		t.Error("an order without a kept program")
	}
	for version, allowed := range map[string]bool{"0.4.0": false, oldestReader + "+abc": true} {
		kept := addProgram(t, s, version)
		must(t, s.Keep(version, s.Path(kept.SHA256)))
		s.Discard(kept)
		if _, err := s.AddPrevious("9.0.0"); err == nil {
			t.Errorf("%s passes for 9.0.0", version)
		}
		if _, err := s.AddPrevious(version); s.Has(kept) != allowed || (s.IssueBack(time.Now()) == nil) != allowed {
			t.Errorf("going back to %s should be %v: %v", version, allowed, err)
		}
	}
}

func TestOnlyAHealthyNodePassesItsTrial(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("Windows nodes take no orders")
	}
	s := Store{t.TempDir()}
	report := func(value string) string {
		return fmt.Sprintf(`echo '{"v": 1, "value": %s}' >%s`, value, filepath.Join(s.DataDir, Dir, string(trialRecord)))
	}
	for _, c := range []struct{ script, want string }{
		{report(`{"version": "0.6.0"}`), "<nil>"},
		{"exit 0", "it exited without starting a node"}, // although the last trial has left its record
		{"echo it broke; exit 2", "exit status 2: it broke"},
		{report(`{"version": "0.6.0"}`) + "; exit 1", "exit status 1"},
		{report(`{"version": "0.6.0", "error": "it is not ready"}`), "it is not ready"},
		{report(`{"version": "0.4.0"}`), "it exited without starting a node"},
	} {
		attempt := Attempt{Version: "0.6.0", Build: addProgram(t, s, "#!/bin/sh\n"+c.script)}
		if got := fmt.Sprint(NewProcess("0.5.0", s.DataDir, nil, nil).try(context.Background(), attempt)); got != c.want {
			t.Errorf("%s: %s, want %s", c.script, got, c.want)
		}
	}
}

func TestPackagesAndImagesAreLeftAlone(t *testing.T) {
	defer func(file string) { packageFiles = file }(packageFiles)
	packageFiles = filepath.Join(t.TempDir(), "tandem.list")
	if err := os.WriteFile(packageFiles, []byte("/usr\n/usr/bin/tandem\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for variable, want := range map[string]string{launcherVariable + "=/usr/bin/tandem": "apt install ./tandem-0.6.0-", imageVariable + "=1": "docker compose"} {
		if got := NewProcess("0.5.0", "", nil, []string{variable}).Manual("0.6.0"); !strings.Contains(got, want) {
			t.Errorf("with %s, the line is %q", variable, got)
		}
	}
}

func FuzzOpen(f *testing.F) {
	seed, _ := json.Marshal(issued(f, Store{f.TempDir()}))
	f.Add(seed)
	f.Fuzz(func(t *testing.T, data []byte) {
		var signed Signed
		if json.Unmarshal(data, &signed) != nil {
			return
		}
		if order, key, err := signed.Open(); err == nil && (order.Version != "0.6.0" || CheckKeyID(key) != nil) {
			t.Errorf("accepted %+v of %s", order, key)
		}
	})
}

func FuzzIsOlder(f *testing.F) {
	f.Add("0.5.0-dev+a", "0.5.0")
	f.Fuzz(func(t *testing.T, a, b string) {
		if IsOlder(a, b) && IsOlder(b, a) {
			t.Errorf("%q and %q precede each other", a, b)
		}
	})
}
