package platform

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// SocketBufferRemedy says how sockets get the buffers that QUIC asks for.
const SocketBufferRemedy = "sysctl -w net.core.rmem_max=7500000 net.core.wmem_max=7500000; add both to /etc/sysctl.d/tandem.conf to persist them"

// LockHolder is the process that holds a lock on a file, 0 if that is not known.
func LockHolder(f *os.File) int {
	info, err := f.Stat()
	if err != nil {
		return 0
	}
	st, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return 0
	}
	locks, err := os.ReadFile("/proc/locks")
	if err != nil {
		return 0
	}
	return holderIn(string(locks), st.Ino)
}

// holderIn finds the holder of a lock on an inode in the text of /proc/locks, whose
// lines are: number, FLOCK, ADVISORY, WRITE, process, major:minor:inode, range.
func holderIn(locks string, inode uint64) int {
	for line := range strings.Lines(locks) {
		f := strings.Fields(line)
		if len(f) < 6 || f[1] != "FLOCK" || !strings.HasSuffix(f[5], fmt.Sprintf(":%d", inode)) {
			continue
		}
		if pid, err := strconv.Atoi(f[4]); err == nil && pid > 0 {
			return pid
		}
	}
	return 0
}

// dontFragment also keeps the kernel from believing what it has learned of the path.
func dontFragment(fd uintptr) (err4, err6 error) {
	return unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_PROBE),
		unix.SetsockoptInt(int(fd), unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER, unix.IPV6_PMTUDISC_PROBE)
}

// procField is the value of the first line "name: value" of a file.
func procField(file, name string) string {
	text, _ := os.ReadFile(file)
	for line := range strings.Lines(string(text)) {
		if key, value, _ := strings.Cut(line, ":"); strings.TrimSpace(key) == name {
			return strings.TrimSpace(value)
		}
	}
	return ""
}

func peakMemory() int64 {
	kib, _ := strconv.ParseInt(strings.TrimSuffix(procField("/proc/self/status", "VmHWM"), " kB"), 10, 64)
	return kib << 10
}

func kernelVersion() string {
	version, _ := os.ReadFile("/proc/sys/kernel/osrelease")
	return string(version)
}

func processorName() string { return procField("/proc/cpuinfo", "model name") }
