package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"tandem/internal/need"
)

func TestEngineIsFoundAfterSidMovesOn(t *testing.T) {
	architecture, err := exec.Command(need.Program(t, "dpkg"), "--print-architecture").Output()
	if err != nil {
		t.Fatal(err)
	}
	need.Program(t, "xz")
	need.Program(t, "curl")
	root := t.TempDir()
	for suite, version := range map[string]string{"mirror/dists/sid": "0.9.0", "mirror/dists/testing": "0.8.0", "snapshot/dists/sid": "0.7.0"} {
		index := filepath.Join(root, suite, "main", "binary-"+strings.TrimSpace(string(architecture)), "Packages")
		text := fmt.Sprintf("Package: libllama0\nVersion: 1:%s+dfsg-2\n\nPackage: other\nVersion: 0.6.0-1\n", version)
		if err := os.MkdirAll(filepath.Dir(index), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(index, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := exec.Command("xz", "-0", index).Run(); err != nil {
			t.Fatal(err)
		}
	}
	mirror, snapshot := "file://"+root+"/mirror", "file://"+root+"/snapshot"
	for version, want := range map[string]string{"0.9.0": "sid " + mirror, "0.8.0": "testing " + mirror, "0.7.0": "sid " + snapshot, "0.6.0": ""} {
		script := exec.Command("tools/engine/debian-source.sh", version)
		script.Env = append(os.Environ(), "DEBIAN_MIRROR="+mirror, "DEBIAN_SNAPSHOT="+snapshot)
		if got, err := script.Output(); strings.TrimSpace(string(got)) != want || (err != nil) != (want == "") {
			t.Errorf("%s: %q, %v", version, got, err)
		}
	}
}
