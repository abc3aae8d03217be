package dynlib

import (
	"path/filepath"
	"testing"

	"golang.org/x/sys/windows"
)

func TestFileVersion(t *testing.T) {
	dir, _ := windows.GetSystemDirectory()
	if major, _ := fileVersion(filepath.Join(dir, "kernel32.dll")); major != 10 && major != 6 { // 6 for a program without a manifest
		t.Errorf("kernel32.dll has version %d", major)
	}
	if major, minor := fileVersion(filepath.Join(dir, "absent.dll")); major != 0 || minor != 0 {
		t.Errorf("an absent file has version %d.%d", major, minor)
	}
}
