// Package install downloads, unpacks and locates builds of stock llama.cpp.
package install

import (
	"cmp"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"

	"tandem/internal/platform"
	"tandem/internal/platform/dynlib"
)

// Location is where the files of an engine are. All paths are absolute.
type Location struct {
	Dir       string // what the user named, with symbolic links resolved
	Libraries string // has libllama, libggml and libmtmd
	Backends  string // has the libggml-* backends
	Loader    string // the dynamic loader of a sysroot; "": the system's
}

// Locate finds llama.cpp in an unpacked release, a build directory, a prefix or a sysroot.
func Locate(dir string) (Location, error) {
	root, err := filepath.Abs(dir)
	if err == nil {
		root, err = platform.RealPath(root)
	}
	if err != nil {
		return Location{}, fmt.Errorf("engine directory: %w; run `tandem engine install`", err)
	}
	l := Location{Dir: root}
	library := findFile(root, []string{".", "bin", "lib", "lib64", "lib/" + multiarch(), "usr/lib/" + multiarch(), "usr/lib64", "usr/lib", "build/bin", "build/bin/Release"}, "llama")
	if library == "" {
		return Location{}, fmt.Errorf("engine directory %s has no %s; name an unpacked llama.cpp %s release, or run `tandem engine install`", dir, llamaLibrary(), Version)
	}
	l.Libraries = filepath.Dir(library)
	l.Backends = l.Libraries
	if backend := findFile(l.Libraries, []string{".", "ggml/backends0", "ggml", "../bin", "../libexec"}, "ggml-cpu*"); backend != "" {
		l.Backends = filepath.Dir(backend)
	}
	l.Loader = findFile(l.Libraries, []string{"."}, "ld-linux*")
	return l, nil
}

func llamaLibrary() string {
	return strings.TrimSuffix(dynlib.FileName("llama"), ".so") + " shared library"
}

// findFile returns the first shared library that matches a pattern in some directories below root.
func findFile(root string, dirs []string, pattern string) string {
	for _, dir := range dirs {
		if file := dynlib.Find(filepath.Join(root, dir), pattern); file != "" {
			return file
		}
	}
	return ""
}

func multiarch() string {
	if runtime.GOARCH == "arm64" {
		return "aarch64-linux-gnu"
	}
	return "x86_64-linux-gnu"
}

// rocmRuntimes are where AMD's packages put HIP, the default installation first. They do not tell the loader.
var rocmRuntimes = []string{"opt/rocm/lib/libamdhip64.so*", "opt/rocm*/lib/libamdhip64.so*", "opt/rocm/core*/lib/libamdhip64.so*"}

// rocmDirectory is "" on a machine without those packages. Of several versions, it takes the highest.
func rocmDirectory(root fs.FS) string {
	for _, pattern := range rocmRuntimes {
		if found, _ := fs.Glob(root, pattern); found != nil { // the patterns are valid
			return filepath.Dir("/" + slices.MaxFunc(found, compareVersions))
		}
	}
	return ""
}

var digits = regexp.MustCompile(`[0-9]+`)

// compareVersions orders the directories of two libraries by the numbers in them, so 10.0 follows 7.2.
func compareVersions(a, b string) int {
	numbers := func(file string) []string { return digits.FindAllString(filepath.Dir(file), -1) }
	return slices.CompareFunc(numbers(a), numbers(b), func(x, y string) int { return cmp.Or(len(x)-len(y), strings.Compare(x, y)) })
}

// Command returns the arguments and the additional environment with which a program can load
// the engine's libraries. Under a sysroot's loader, os.Executable is that loader.
func (l Location) Command(program string, args ...string) (argv, env []string) {
	argv = append([]string{program}, args...)
	variable, separator := dynlib.SearchVariable(), string(filepath.ListSeparator)
	dirs := []string{l.Libraries, filepath.Join(l.Libraries, "llama"), os.Getenv(variable)}
	if dynlib.Find(l.Backends, "ggml-hip") != "" {
		dirs = append(dirs, rocmDirectory(os.DirFS("/")))
	}
	path := strings.Join(slices.DeleteFunc(dirs, func(dir string) bool { return dir == "" }), separator)
	if l.Loader != "" {
		return slices.Concat([]string{l.Loader, "--library-path", path}, argv), nil
	}
	return argv, []string{variable + "=" + path}
}
