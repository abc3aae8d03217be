package platform

import "runtime"

// Name is this program's system and architecture, such as linux/amd64.
const Name = runtime.GOOS + "/" + runtime.GOARCH
