package platform

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestLinkFollowsARenamedOpenFile(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "Zoë Å")
	if err := MkdirPrivate(dir); err != nil {
		t.Fatal(err)
	}
	f, err := CreateTemp(dir, "new-")
	if err != nil {
		t.Fatal(err)
	}
	MakeSparse(f)
	target, name := filepath.Join(dir, "target"), filepath.Join(dir, "link")
	_, err = f.WriteString("content")
	if err := errors.Join(err, Rename(f.Name(), target), f.Close(), Link(target, name)); err != nil {
		t.Fatal(err)
	}
	if got, err := ReadFile(name); string(got) != "content" || Dangling(name) {
		t.Errorf("the link has %q, %v; dangling is %t", got, err, Dangling(name))
	}
	if real, err := RealPath(dir + "/./target"); !filepath.IsAbs(real) || filepath.Base(filepath.Dir(real)) != "Zoë Å" {
		t.Errorf("the real path is %q, %v", real, err)
	}
	if err := os.Remove(target); err != nil || !Dangling(name) {
		t.Errorf("the link does not dangle, %v", err)
	}
}

func TestRenamedDirectoryReplacesNoFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, []byte("content"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := Rename(t.TempDir(), file); err == nil {
		t.Error("the rename was not refused")
	}
	if got, err := ReadFile(file); string(got) != "content" {
		t.Errorf("the file has %q, %v", got, err)
	}
}
