package platform

import (
	"cmp"
	"os"
	"path/filepath"

	"golang.org/x/sys/windows"
)

// Symlinks is set where every user may create symbolic links.
const Symlinks = false

// SystemDir is for files that all users share and only a Privileged process may change.
// Under ProgramData, any user could create it first.
func SystemDir() string {
	dir, _ := windows.KnownFolderPath(windows.FOLDERID_ProgramFiles, 0) // every Windows has it
	return filepath.Join(cmp.Or(dir, `C:\Program Files`), "tandem")
}

// Privileged reports whether this process runs as root, or as an elevated administrator.
func Privileged() bool { return windows.GetCurrentProcessToken().IsElevated() }

// GPUDrivers lists which of cuda and vulkan are installed, on a system without device files.
func GPUDrivers() (names []string) {
	dir, _ := windows.GetSystemDirectory() // it fails only for a short buffer
	for _, d := range []struct{ name, file string }{{"cuda", "nvcuda.dll"}, {"vulkan", "vulkan-1.dll"}} {
		if _, err := os.Stat(filepath.Join(dir, d.file)); err == nil {
			names = append(names, d.name)
		}
	}
	return names
}

// HardLinks is 1, because a FileInfo of Windows does not tell.
func HardLinks(os.FileInfo) int { return 1 }

// SameDevice is true, because Windows shows a mounted volume as a link, not as a directory.
func SameDevice(_, _ os.FileInfo) bool { return true }

// GiveTo does nothing on this system, where access follows lists.
func GiveTo(*os.File, os.FileInfo) error { return nil }

// IsOwn is false on this system, which does not say.
func IsOwn(os.FileInfo) bool { return false }
