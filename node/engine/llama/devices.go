package llama

// #include <stdlib.h>
// #include "bridge.h"
import "C"

import (
	"fmt"
	"slices"
	"sync"
	"unsafe"

	"tandem/internal/platform/dynlib"
	"tandem/node/engine"
)

// loadOnce lets the shared libraries of GPU backends be loaded once per
// process: ggml registers the devices of a library again each time.
var loadOnce sync.Once

// LoadBackends loads the ggml backends (shared libraries for GPUs) of a folder.
// Only the first call of a process does something. It must come before Load.
func LoadBackends(dir string) {
	loadOnce.Do(func() {
		initOnce()
		setLogLevel()
		d := C.CString(dir)
		defer C.free(unsafe.Pointer(d))
		C.td_load_backends(d, C.uintptr_t(backendLogSetter(dir)))
	})
}

// backendLogSetter finds ggml_log_set in a backend folder's own copy of ggml: shared backends
// do not see the copy that is linked into this program. It is 0 if there is none.
func backendLogSetter(dir string) uintptr {
	file := dynlib.Find(dir, "ggml-base")
	if file == "" {
		return 0
	}
	base, err := dynlib.Open(file)
	if err != nil {
		return 0
	}
	return base.Symbol("ggml_log_set")
}

// UsesAVX2 reports whether the CPU kernels were compiled with AVX2.
func UsesAVX2() bool { return bool(C.td_uses_avx2()) }

// deviceKinds is in the order of ggml_backend_dev_type.
var deviceKinds = [...]string{"cpu", "gpu", "igpu", "accel"}

// Devices are the compute devices that ggml sees, with the memory that is free
// at the moment.
func Devices() []engine.Device {
	initOnce()
	out := make([]engine.Device, C.td_device_count())
	for i := range out {
		var d C.td_device
		C.td_device_get(C.size_t(i), &d)
		out[i] = engine.Device{
			Name: C.GoString(&d.name[0]), Description: C.GoString(&d.description[0]), Kind: "accel", ID: C.GoString(&d.id[0]),
			FreeBytes: int64(d.free_bytes), TotalBytes: int64(d.total_bytes),
		}
		if int(d.kind) < len(deviceKinds) {
			out[i].Kind = deviceKinds[d.kind]
		}
	}
	return out
}

// deviceNumbers are the places in Devices of the GPUs that o names: none if the CPU
// shall compute everything, nil for all GPUs.
func deviceNumbers(o Options) ([]int, error) {
	if o.GPULayers == 0 {
		return []int{}, nil
	}
	if o.GPUs == nil {
		return nil, nil
	}
	devices, out := Devices(), []int{}
	for _, name := range o.GPUs {
		i := slices.IndexFunc(devices, func(d engine.Device) bool { return d.Name == name && d.Kind != "cpu" })
		if i < 0 {
			return nil, fmt.Errorf("llama: there is no GPU %q", name)
		}
		out = append(out, i)
	}
	return out[:min(len(out), C.TD_GPUS_MAX)], nil
}

// usedDevices are the devices that a model which was loaded with o runs on.
func usedDevices(o Options) []engine.Device {
	return slices.DeleteFunc(Devices(), func(d engine.Device) bool {
		gpu := d.Kind == "gpu" || d.Kind == "igpu"
		return gpu && (o.GPULayers == 0 || o.GPUs != nil && !slices.Contains(o.GPUs, d.Name))
	})
}
