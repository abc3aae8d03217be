// Package dynlib loads shared libraries, which stay loaded until the process ends.
package dynlib

import (
	"os"
	"path/filepath"
)

// Library is a loaded library. On Windows, the libraries that it imports from its own directory
// follow it, because GetProcAddress does not search them as dlsym does.
type Library []uintptr

// Open loads the library at an absolute path, or the system's library of a name.
func Open(name string) (Library, error) { return open(name) }

// Containing returns the library that has a function.
func Containing(function uintptr) (Library, error) { return containing(function) }

// Symbol is the address of a function of the library or its dependencies; 0 if there is none.
func (l Library) Symbol(name string) uintptr {
	for _, handle := range l {
		if address := symbol(handle, name); address != 0 {
			return address
		}
	}
	return 0
}

// SearchIn lets the plugins that libraries load find their own dependencies in a directory.
// Unix needs SearchVariable instead, which it reads when a process starts.
func SearchIn(dir string) error { return searchIn(dir) }

// Interposes reports whether a library's calls of a function could reach this program's
// function of that name instead of its own.
func Interposes(name string) bool { return interposes(name) }

// Diagnose names a missing dependency of the library that Find returns. Only Windows does, whose
// loader gives no reason.
func Diagnose(dir, pattern string) error {
	if path := Find(dir, pattern); path != "" {
		return diagnose(path)
	}
	return nil
}

// Find returns the file in dir of the first library whose name matches a pattern, such as
// llama or ggml-cpu*; "" if there is none.
func Find(dir, pattern string) string {
	entries, _ := os.ReadDir(dir) // an unreadable directory has none
	for _, e := range entries {
		if name, ok := nameOf(e.Name()); ok {
			if matches, _ := filepath.Match(pattern, name); matches {
				return filepath.Join(dir, e.Name())
			}
		}
	}
	return ""
}
