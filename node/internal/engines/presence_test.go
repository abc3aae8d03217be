package engines

import (
	"testing"

	"tandem/node/engine"
)

func (d *faultyDriver) Rescan() []engine.Device { return d.Devices() }

func TestGPUsComeAndGo(t *testing.T) {
	t.Setenv("GGML_BACKEND_PATH", "a GPU library")
	s, d := machine(installed(t), "gpu", 2, map[string]string{"B": "wrong"})
	all := d.devices
	d.devices = all[:1]
	if s.LookForGPUs() || s.Default().Stock() {
		t.Fatal("a machine without a GPU uses one")
	}
	d.devices = all[:2]
	if !s.LookForGPUs() || !s.Default().Stock() {
		t.Fatal("a new GPU is unused")
	}
	if _, err := loadOnA(t, s, "model"); err != nil {
		t.Fatal(err)
	}
	before := s.Default()
	d.devices = all[:1]
	before.Driver.Devices()
	if lost := s.LostGPUs(); len(lost) != 1 || lost[0].Device.Name != "A" || s.Default() != before {
		t.Fatalf("lost: %v; its running models must keep their engine", lost)
	}
	d.devices = all
	if !s.LookForGPUs() || len(s.LostGPUs()) > 0 || !s.Default().GainedGPU(before) {
		t.Fatalf("after its return, lost: %v", s.LostGPUs())
	}
	if _, err := loadOnA(t, s, "model"); err != ErrReplaced || len(s.Excluded()) != 1 {
		t.Errorf("a new GPU skips the self-test: %v, excluded: %v", err, s.Excluded())
	}
}
