package platform

import "os"

// RDMADevices names the kernel's RDMA devices. Only Linux has any.
func RDMADevices() (names []string) {
	entries, _ := os.ReadDir("/sys/class/infiniband") // absent without a driver
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names
}
