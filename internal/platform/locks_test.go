package platform

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

func TestLock(t *testing.T) {
	name := filepath.Join(t.TempDir(), "lock")
	lock := func(try func(*os.File) (bool, error), want bool) *os.File {
		t.Helper()
		f, err := os.Create(name)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { f.Close() })
		if got, err := try(f); got != want || err != nil {
			t.Fatalf("locked: %v, %v; want %v", got, err, want)
		}
		return f
	}
	holder := lock(TryLock, true)
	lock(TryLock, false)
	lock(TryLockShared, false)
	if _, err := holder.WriteString("x"); err != nil {
		t.Fatal(err)
	}
	if data, err := os.ReadFile(name); string(data) != "x" {
		t.Errorf("reading a locked file: %q, %v", data, err)
	}
	if err := Unlock(holder); err != nil {
		t.Fatal(err)
	}
	lock(TryLockShared, true)
	lock(TryLockShared, true)
	lock(TryLock, false)
}

// playMarker sets mark 0, then sets and clears mark 1 in turn for each line of input.
func playMarker() error {
	f, err := OpenFile(os.Args[1], os.O_RDWR, 0)
	if err == nil {
		err = SetMark(f, 0, true)
	}
	for lines, set := bufio.NewScanner(os.Stdin), true; err == nil && lines.Scan(); set = !set {
		err = SetMark(f, 1, set)
		fmt.Println()
	}
	return err
}

func TestMarksShowOnlyOtherProcesses(t *testing.T) {
	f, err := CreateTemp(t.TempDir(), "marks")
	must(t, err)
	defer f.Close()
	expect := func(when string, want [2]bool) {
		if got := [2]bool{Marked(f, 0), Marked(f, 1)}; got != want {
			t.Errorf("%s: marks %v, want %v", when, got, want)
		}
	}
	must(t, errors.Join(SetMark(f, 0, true), SetMark(f, 1, true)))
	expect("alone", [2]bool{})
	other := command("marker", f.Name())
	in, inErr := other.StdinPipe()
	out, outErr := other.StdoutPipe()
	must(t, errors.Join(inErr, outErr, other.Start()))
	for _, second := range []bool{true, false} {
		fmt.Fprintln(in)
		_, err := out.Read(make([]byte, 1))
		must(t, err)
		expect("beside another", [2]bool{true, second})
	}
	must(t, errors.Join(in.Close(), other.Wait()))
	expect("after its end", [2]bool{})
	if SetMark(nil, 0, true) == nil || Marked(nil, 0) {
		t.Error("no file has marks")
	}
}
