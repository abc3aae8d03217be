package platform

import "runtime"

// UnifiedMemory is set where every GPU shares the machine's RAM.
const UnifiedMemory = runtime.GOOS == "darwin" && runtime.GOARCH == "arm64"
