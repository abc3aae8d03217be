//go:build fabric && linux && cgo

package fabric

import (
	"io/fs"
	"os"
	"strconv"
	"strings"
)

// With its registration cache, which is on by default, the verbs provider grants remote
// write and atomics whatever access was requested. The region is registered only at Open
// and Rotate, so the cache saves nothing. The variable is set at startup, over any value
// that the user gave, because setenv is unsafe once C threads may call getenv.
func init() { _ = os.Setenv("FI_MR_CACHE_MAX_COUNT", "0") }

// hasIWARP reports whether any of the kernel's RDMA devices uses iWARP, whose
// specification requires remote write access to the destination of a read.
func hasIWARP(devices fs.FS) bool {
	files, _ := fs.Glob(devices, "*/node_type")
	for _, file := range files {
		if kind, _ := fs.ReadFile(devices, file); strings.Contains(string(kind), "RNIC") {
			return true
		}
	}
	return false
}

// rxm sizes a completion queue for FI_UNIVERSE_SIZE peers, at 256 entries each. Its default of
// 1024 peers exceeds the limit of some devices: Soft-RoCE allows 32767 entries.
func init() {
	if os.Getenv(universeVariable) == "" {
		_ = os.Setenv(universeVariable, strconv.Itoa(PeersMax))
	}
}

const universeVariable = "FI_UNIVERSE_SIZE"
