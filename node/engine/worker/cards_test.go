package worker

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"tandem/node/engine"
	"tandem/node/engine/enginetest"
)

// cardDriver has three cards under CUDA's rules. The file at its path lists those that are full.
type cardDriver struct {
	fakeDriver
	path string
}

func (cardDriver) visible() []string {
	if list := os.Getenv("CUDA_VISIBLE_DEVICES"); list != "" && os.Getenv("TEST_SEES_ALL") == "" {
		return strings.Split(list, ",")
	}
	return []string{"0", "1", "2"}
}

func (d cardDriver) touch(card string) {
	if full, _ := os.ReadFile(d.path); strings.Contains(string(full), card) {
		fmt.Fprintln(os.Stderr, cudaAbort)
		abort()
		select {} // the signal may arrive on another thread
	}
}

func (d cardDriver) ListDevices(query string) (all []engine.Device) {
	for i, card := range d.visible() {
		device := engine.Device{Name: "CUDA" + strconv.Itoa(i), Description: "card " + card, Kind: "gpu"}
		if query == device.Name || query == "all" {
			d.touch(card)
			device.FreeBytes, device.TotalBytes = 7, 8
		}
		all = append(all, device)
	}
	return all
}

func (d cardDriver) Devices() []engine.Device { return d.ListDevices("all") }

type cardBackend struct {
	engine.Backend
	devices []engine.Device
}

func (b cardBackend) Info() engine.Info { return engine.Info{Devices: b.devices} }

func (d cardDriver) Load(_ context.Context, o engine.LoadOptions) (engine.Backend, error) {
	if o.Path == "too large" {
		return nil, errors.New("unable to allocate " + o.GPUs[0] + " buffer")
	}
	d.touch(d.visible()[0])
	used := slices.DeleteFunc(d.ListDevices(""), func(device engine.Device) bool { return !slices.Contains(o.GPUs, device.Name) })
	return cardBackend{enginetest.New(enginetest.Options{}), used}, nil
}

func openCards(t *testing.T, visible, full string) (_ engine.Driver, setFull func(string)) {
	t.Setenv("CUDA_VISIBLE_DEVICES", visible)
	path := filepath.Join(t.TempDir(), "full")
	setFull = func(cards string) { check(t, os.WriteFile(path, []byte(cards), 0o600)) }
	setFull(full)
	d, err := Open(t.Context(), Config{Args: []string{"cards", path}})
	check(t, err)
	return d, setFull
}

func expectDevices(t *testing.T, devices []engine.Device, want string) {
	t.Helper()
	var got []string
	for _, d := range devices {
		got = append(got, fmt.Sprintf("%s=%s:%d/%d", d.Name, strings.TrimPrefix(d.Description, "card "), d.FreeBytes, d.TotalBytes))
	}
	if strings.Join(got, " ") != want {
		t.Errorf("got %v, want %s", got, want)
	}
}

func TestAFullCardLeavesTheOthersUsable(t *testing.T) {
	d, setFull := openCards(t, "", "0")
	expectDevices(t, d.Devices(), "CUDA0=0:0/0 CUDA1=1:7/8 CUDA2=2:7/8")
	b, err := d.Load(t.Context(), engine.LoadOptions{GPULayers: -1, GPUs: []string{"CUDA2", "CUDA1"}})
	check(t, err)
	defer b.Close()
	expectDevices(t, b.Info().Devices, "CUDA1=1:0/0 CUDA2=2:0/0")

	setFull("12")
	expectDevices(t, d.Devices(), "CUDA0=0:7/8 CUDA1=1:0/8 CUDA2=2:0/8")
}

func TestTheOnlyCardMayBeFull(t *testing.T) {
	d, setFull := openCards(t, "1", "1")
	expectDevices(t, d.Devices(), "CUDA0=1:0/0")
	setFull("")
	expectDevices(t, d.Devices(), "CUDA0=1:7/8")
}

func TestWorkersSelectAmongTheOwnersCards(t *testing.T) {
	d, _ := openCards(t, "2,0", "1")
	expectDevices(t, d.Devices(), "CUDA0=2:7/8 CUDA1=0:7/8")
	_, err := d.Load(t.Context(), engine.LoadOptions{Path: "too large", GPULayers: -1, GPUs: []string{"CUDA1"}})
	if err == nil || err.Error() != "unable to allocate CUDA1 buffer" {
		t.Errorf("the error should name the card as the node does: %v", err)
	}
}

func TestCardsThatCannotBeSelectedKeepTheirNames(t *testing.T) {
	t.Setenv("TEST_SEES_ALL", "1")
	d, _ := openCards(t, "", "")
	expectDevices(t, d.Devices(), "CUDA0=0:7/8 CUDA1=1:7/8 CUDA2=2:7/8")
	b, err := d.Load(t.Context(), engine.LoadOptions{GPULayers: -1, GPUs: []string{"CUDA2"}})
	check(t, err)
	defer b.Close()
	expectDevices(t, b.Info().Devices, "CUDA2=2:0/0")
}

func TestSelectCards(t *testing.T) {
	for _, c := range []struct{ backend, owner, want string }{
		{"CUDA", "", "CUDA_VISIBLE_DEVICES=1"},
		{"CUDA", "CUDA_VISIBLE_DEVICES=GPU-5c2b, GPU-8f3a", "CUDA_VISIBLE_DEVICES=GPU-8f3a"},
		{"ROCm", "", "HIP_VISIBLE_DEVICES=1"},
		{"ROCm", "CUDA_VISIBLE_DEVICES=3,2", "CUDA_VISIBLE_DEVICES=2"},
		{"ROCm", "ROCR_VISIBLE_DEVICES=3,2", "HIP_VISIBLE_DEVICES=1"}, // HIP counts within those
		{"Vulkan", "GGML_VK_VISIBLE_DEVICES=0 2", "GGML_VK_VISIBLE_DEVICES=2"},
		{"CUDA", "CUDA_VISIBLE_DEVICES=all", ""},
		{"MTL", "", ""},
	} {
		getenv := func(name string) string {
			if value, ok := strings.CutPrefix(c.owner, name+"="); ok {
				return value
			}
			return ""
		}
		s := selectCards([]engine.Device{{Name: c.backend + "0"}, {Name: c.backend + "1"}, {Name: "CPU"}}, []string{c.backend + "1"}, getenv)
		if got := strings.Join(s.env, " "); got != c.want {
			t.Errorf("%s with %q: %q, want %q", c.backend, c.owner, got, c.want)
		}
	}
}

func TestSelectionsMustShowDifferentCards(t *testing.T) {
	for ids, want := range map[[3]string]bool{{"01:00", "01:00", ""}: true, {"01:00", "02:00", "01:00"}: false, {}: false} {
		devices := []engine.Device{{Name: "Vulkan0", ID: ids[0]}, {Name: "Vulkan1", ID: ids[1]}, {Name: "CUDA0", ID: ids[2]}}
		if got := sameCardTwice(devices); got != want {
			t.Errorf("%q: %v", ids, got)
		}
	}
}
