//go:build unix

package dynlib

import (
	"errors"
	"runtime"
	"strings"

	"github.com/ebitengine/purego"
)

const (
	// ExportsInternals is set if a library exports all its functions by default, with the C++
	// ABI of this program.
	ExportsInternals = true
	// NVML is the management library of NVIDIA's driver.
	NVML = "libnvidia-ml.so.1"

	mode = purego.RTLD_NOW | purego.RTLD_LOCAL
)

// FileName is the file of a library, without a version.
func FileName(name string) string {
	if runtime.GOOS == "darwin" {
		return "lib" + name + ".dylib"
	}
	return "lib" + name + ".so"
}

// SearchVariable is the environment variable that lists directories with libraries.
func SearchVariable() string {
	if runtime.GOOS == "darwin" {
		return "DYLD_LIBRARY_PATH"
	}
	return "LD_LIBRARY_PATH"
}

func nameOf(file string) (string, bool) {
	name, _, _ := strings.Cut(strings.TrimPrefix(file, "lib"), ".")
	return name, strings.Contains(file, ".so") || strings.HasSuffix(file, ".dylib")
}

func open(name string) (Library, error) {
	handle, err := purego.Dlopen(name, mode)
	if err != nil {
		return nil, err
	}
	return Library{handle}, nil
}

func symbol(handle uintptr, name string) uintptr {
	address, _ := purego.Dlsym(handle, name)
	return address
}

func containing(function uintptr) (Library, error) {
	var dladdr func(address uintptr, info *[4]uintptr) int32
	var dlopen func(path uintptr, mode int32) uintptr
	purego.RegisterLibFunc(&dladdr, purego.RTLD_DEFAULT, "dladdr")
	purego.RegisterLibFunc(&dlopen, purego.RTLD_DEFAULT, "dlopen")
	var info [4]uintptr // starts with the path
	if dladdr(function, &info) != 0 {
		if handle := dlopen(info[0], mode); handle != 0 {
			return Library{handle}, nil
		}
	}
	return nil, errors.New("the function is in no shared library")
}

func searchIn(string) error { return nil }

// ELF resolves a library's calls in the program first; Mach-O does so for weak definitions.
func interposes(name string) bool { return symbol(purego.RTLD_DEFAULT, name) != 0 }

func diagnose(string) error { return nil }
