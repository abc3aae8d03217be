package dynlib

import (
	"debug/pe"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"unsafe"

	"golang.org/x/sys/windows"
)

const (
	// ExportsInternals is set if a library exports all its functions by default, with the C++
	// ABI of this program.
	ExportsInternals = false
	// NVML is the management library of NVIDIA's driver.
	NVML = "nvml.dll"
)

// FileName is the file of a library, without a version.
func FileName(name string) string { return name + ".dll" }

// SearchVariable is the environment variable that lists directories with libraries.
func SearchVariable() string { return "PATH" }

// MinGW gives DLLs the prefix lib.
func nameOf(file string) (string, bool) {
	return strings.CutSuffix(strings.TrimPrefix(strings.ToLower(file), "lib"), ".dll")
}

// load never searches the current directory or the PATH.
func load(name string) (windows.Handle, error) {
	search := uintptr(windows.LOAD_LIBRARY_SEARCH_SYSTEM32)
	if filepath.IsAbs(name) {
		search |= windows.LOAD_LIBRARY_SEARCH_DLL_LOAD_DIR
	}
	return windows.LoadLibraryEx(name, 0, search)
}

func open(name string) (Library, error) {
	files := []string{name}
	if filepath.IsAbs(name) {
		var err error
		if files, err = withNeighbours(name); err != nil {
			return nil, err
		}
	}
	var library Library
	for _, file := range files {
		handle, err := load(file)
		if err != nil {
			return nil, fmt.Errorf("loading %s: %w", filepath.Base(file), err)
		}
		library = append(library, uintptr(handle))
	}
	return library, nil
}

// withNeighbours lists a DLL and all that it needs from its directory. Unlike LoadLibrary, it
// names an import that is missing.
func withNeighbours(path string) ([]string, error) {
	files := []string{path}
	for i := 0; i < len(files); i++ {
		names, err := imports(files[i])
		if err != nil {
			return nil, fmt.Errorf("reading %s: %w", filepath.Base(files[i]), err)
		}
		for _, name := range names {
			neighbour := filepath.Join(filepath.Dir(path), filepath.Base(name))
			if _, err := os.Stat(neighbour); err == nil {
				if !slices.Contains(files, neighbour) {
					files = append(files, neighbour)
				}
			} else if err := checkSystem(name); err != nil {
				return nil, fmt.Errorf("%s needs %s, %w", filepath.Base(files[i]), name, err)
			}
		}
	}
	return files, nil
}

var visualRuntime = regexp.MustCompile(`^(msvcp|vcruntime|vcomp|concrt)1\d\d`)

// checkSystem says what is wrong with a DLL of the system. API sets are names without a file.
func checkSystem(name string) error {
	const remedy = "install the Microsoft Visual C++ Redistributable from https://aka.ms/vc14/vc_redist.x64.exe"
	dir, _ := windows.GetSystemDirectory() // it fails only for a short buffer
	path := filepath.Join(dir, name)
	switch _, err := os.Stat(path); {
	case strings.HasPrefix(name, "api-ms-"), strings.HasPrefix(name, "ext-ms-"):
	case err != nil && visualRuntime.MatchString(name):
		return errors.New("which is missing; " + remedy)
	case err != nil:
		return errors.New("which is missing")
	case name == "msvcp140.dll": // an older one crashes on the mutexes of Visual Studio 17.10 and later
		if major, minor := fileVersion(path); major == 14 && minor < 40 {
			return fmt.Errorf("and its version 14.%d is older than 14.40; %s", minor, remedy)
		}
	}
	return nil
}

// fileVersion is 0.0 if a file states none.
func fileVersion(path string) (major, minor uint32) {
	size, err := windows.GetFileVersionInfoSize(path, nil)
	if err != nil || size == 0 {
		return 0, 0
	}
	data := unsafe.Pointer(&make([]byte, size)[0])
	var info *windows.VS_FIXEDFILEINFO
	if windows.GetFileVersionInfo(path, 0, size, data) != nil || windows.VerQueryValue(data, `\`, unsafe.Pointer(&info), &size) != nil || size == 0 {
		return 0, 0
	}
	return info.FileVersionMS >> 16, info.FileVersionMS & 0xffff
}

func imports(path string) (names []string, err error) {
	f, err := pe.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	symbols, err := f.ImportedSymbols() // ImportedLibraries is not implemented
	for _, s := range symbols {
		if name := strings.ToLower(s[strings.LastIndexByte(s, ':')+1:]); !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names, err
}

func symbol(handle uintptr, name string) uintptr {
	address, _ := windows.GetProcAddress(windows.Handle(handle), name)
	return address
}

func containing(function uintptr) (Library, error) {
	var handle windows.Handle
	if err := windows.GetModuleHandleEx(windows.GET_MODULE_HANDLE_EX_FLAG_FROM_ADDRESS, (*uint16)(unsafe.Add(nil, function)), &handle); err != nil {
		return nil, err
	}
	return Library{uintptr(handle)}, nil
}

// The directory replaces the current one in the search order. SetDefaultDllDirectories would
// also change how GPU drivers find their parts.
func searchIn(dir string) error { return windows.SetDllDirectory(dir) }

func interposes(string) bool { return false }

func diagnose(path string) error {
	_, err := withNeighbours(path)
	return err
}
