package runner

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"

	"tandem/node/engine"
	"tandem/node/internal/config"
)

func TestUnusedGPUs(t *testing.T) {
	pci := func(class, vendor string) fstest.MapFS {
		const dir = "sys/bus/pci/devices/0000:01:00.0/"
		return fstest.MapFS{dir + "class": {Data: []byte(class + "\n")}, dir + "vendor": {Data: []byte(vendor + "\n")}}
	}
	bare, vulkan := config.Config{GPULayers: -1, Backends: t.TempDir()}, config.Config{GPULayers: -1, Backends: t.TempDir()}
	if err := os.WriteFile(filepath.Join(vulkan.Backends, "libggml-vulkan.so"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	nvidia, cpu := pci("0x030200", "0x10de"), engine.Device{Kind: "cpu", Description: "AMD Ryzen"}
	intel := engine.Device{Kind: "igpu", Description: "Intel(R) UHD Graphics"}
	for name, tt := range map[string]struct {
		config config.Config
		root   fstest.MapFS
		device engine.Device
		want   string
	}{
		"no library":           {bare, nvidia, cpu, "--backends"},
		"no driver":            {vulkan, nvidia, cpu, "nvidia-smi"},
		"no access":            {vulkan, pci("0x030000", "0x1002"), cpu, "/dev/dri"},
		"no sysfs":             {bare, fstest.MapFS{"dev/nvidia0": {}}, cpu, "NVIDIA"},
		"only the iGPU works":  {vulkan, nvidia, intel, "NVIDIA"},
		"the iGPU is all":      {vulkan, pci("0x030000", "0x8086"), intel, ""},
		"in use":               {vulkan, nvidia, engine.Device{Kind: "gpu"}, ""},
		"--gpu-layers 0":       {config.Config{}, nvidia, cpu, ""},
		"a server's VGA chip":  {bare, pci("0x030000", "0x1a03"), cpu, ""},
		"a network controller": {bare, pci("0x020000", "0x8086"), cpu, ""},
	} {
		got := BannerLines(UnusedGPUs(tt.config, tt.root, []engine.Device{tt.device}))
		if !strings.Contains(got, tt.want) || tt.want == "" && got != "" {
			t.Errorf("%s: %q, want %q", name, got, tt.want)
		}
	}
}

func TestDoctorFindsGPULibraries(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"libggml-cuda.so", "libggml-base.so", "libggml-cpu-haswell.so", "other.so"} {
		if err := os.WriteFile(filepath.Join(dir, name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if got := BackendLibraries(dir); len(got) != 1 || got[0] != "libggml-cuda.so" {
		t.Errorf("%q", got)
	}
}
