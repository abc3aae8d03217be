package install

import (
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"
)

func TestROCmIsFoundWhereAMDInstallsIt(t *testing.T) {
	for dirs, want := range map[string]string{
		"opt/rocm/lib opt/rocm-10.1/lib":       "/opt/rocm/lib",
		"opt/rocm-10.0/lib opt/rocm-10.1/lib":  "/opt/rocm-10.1/lib",
		"opt/rocm-7.2.1/lib opt/rocm-10.0/lib": "/opt/rocm-10.0/lib",
		"opt/rocm/core-10.0/lib":               "/opt/rocm/core-10.0/lib",
		"usr/lib/x86_64-linux-gnu":             "", // the loader looks there
	} {
		root := fstest.MapFS{}
		for dir := range strings.FieldsSeq(dirs) {
			root[dir+"/libamdhip64.so.7"] = &fstest.MapFile{}
		}
		if got := filepath.ToSlash(rocmDirectory(root)); got != want {
			t.Errorf("%s: %q, want %q", dirs, got, want)
		}
	}
}
