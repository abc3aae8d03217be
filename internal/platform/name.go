package platform

import "runtime"

// Name is this program's system and architecture, such as linux/amd64.
const Name = runtime.GOOS + "/" + runtime.GOARCH

// ServiceName is the name of the service, and on Windows of its account.
const ServiceName = "tandem"

// WideRunes is set where the wchar_t of C holds every character.
const WideRunes = runtime.GOOS != "windows"
