package gpuuse

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"tandem/internal/platform/dynlib"
)

func TestNVML(t *testing.T) {
	library, state := filepath.Join(t.TempDir(), dynlib.NVML), filepath.Join(t.TempDir(), "processes")
	if out, err := exec.Command("cc", "-shared", "-fPIC", "-o", library, "testdata/nvml_standin.c").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	if _, err := openNVML(library); err == nil || !strings.Contains(err.Error(), "error 9") {
		t.Fatalf("without a driver: %v", err)
	}
	t.Setenv("NVML_STANDIN", state)
	nvidia, err := openNVML(library)
	if err != nil {
		t.Fatal(err)
	}
	const worker, desktop = "77 + 14000 60\n", "5 G 900 8\n"
	for _, c := range []struct {
		name, processes string
		holds, works    bool
		want            string
	}{
		{"a desktop", desktop, false, false, ""},
		{"a desktop beside our work", desktop + worker, true, true, ""},
		{"a game beside our work", desktop + worker + "9 G 3000 30\n", true, true, computing},
		{"a game beside our idle model", "77 C 14000 0\n9 G 3000 90\n", true, false, computing},
		{"an idle image generator", worker + "9 C 8000 0\n", true, true, "other programs hold 8.1 GiB of GPU memory"},
		{"the same after our model is unloaded", "9 C 8000 0\n", false, false, "other programs hold 8.1 GiB of GPU memory"},
		{"our work under a host's pid", "4242 C 14000 95\n", true, true, ""},
		{"our idle model under a host's pid", "4242 C 14000 0\n", true, false, ""},
		{"a game beside that", "4242 C 14000 0\n9 G 3000 90\n", true, false, computing},
		{"no figures per process", "77 C -1 95\n", true, true, ""},
		{"the embedded engine", fmt.Sprintf("%d C 14000 95\n", os.Getpid()), true, true, ""},
	} {
		if err := os.WriteFile(state, []byte(c.processes), 0o600); err != nil {
			t.Fatal(err)
		}
		m := &Monitor{root: withWorker(), sources: []source{nvidia}}
		if got := m.OtherUser(func() (bool, bool) { return c.holds, c.works }); got != c.want {
			t.Errorf("%s: %q, want %q", c.name, got, c.want)
		}
	}
}
