//go:build unix

package platform

import (
	"os"
	"syscall"
)

// Symlinks is set where every user may create symbolic links.
const Symlinks = true

// SystemDir is for files that all users share and only a Privileged process may change.
func SystemDir() string { return "/usr/local/lib/tandem" }

// Privileged reports whether this process runs as root, or as an elevated administrator.
func Privileged() bool { return os.Geteuid() == 0 }

// GPUDrivers lists which of cuda and vulkan are installed, on a system without device files.
func GPUDrivers() []string { return nil }

// HardLinks is the number of names that a file has.
func HardLinks(info os.FileInfo) int { return int(info.Sys().(*syscall.Stat_t).Nlink) }

// GiveTo makes the owner of another file that of f, if this process is root.
func GiveTo(f *os.File, like os.FileInfo) error {
	if !Privileged() || IsOwn(like) {
		return nil
	}
	owner := like.Sys().(*syscall.Stat_t)
	return f.Chown(int(owner.Uid), int(owner.Gid))
}

// IsOwn reports whether a file belongs to this process's user.
func IsOwn(info os.FileInfo) bool { return int(info.Sys().(*syscall.Stat_t).Uid) == os.Geteuid() }

// SameDevice reports whether two files are on one file system.
func SameDevice(a, b os.FileInfo) bool {
	return a.Sys().(*syscall.Stat_t).Dev == b.Sys().(*syscall.Stat_t).Dev
}
