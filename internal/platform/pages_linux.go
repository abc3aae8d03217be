package platform

import (
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

// Overcommits reports whether a program can reserve more memory than there is, and pays only for
// the pages that it has written and not discarded.
func Overcommits() bool {
	const strict = "2"
	mode, err := os.ReadFile("/proc/sys/vm/overcommit_memory")
	return err != nil || strings.TrimSpace(string(mode)) != strict // a sandbox may hide the file
}

// Discard returns whole pages of private memory to the system. They read as zeros afterwards.
func Discard(pages []byte) { _ = unix.Madvise(pages, unix.MADV_DONTNEED) } // locked pages stay

// AdviseSmallPages undoes AdviseHugePages for the pages that are touched from now on.
func AdviseSmallPages(memory []byte) { _ = unix.Madvise(memory, unix.MADV_NOHUGEPAGE) } // a kernel may have no huge pages
