//go:build !race

package kvstore

import "tandem/internal/platform"

// mapped tells whether memory is outside the Go heap, so that others may keep pointers
// to it.
const mapped = true

// mapMemory reserves zeroed memory that takes room only when it is used.
func mapMemory(bytes int) ([]byte, func() error, error) {
	region, err := platform.Allocate(bytes)
	if err != nil {
		return nil, nil, err
	}
	platform.AdviseHugePages(region)
	return region, func() error { return platform.Free(region) }, nil
}

func populate(b []byte) error { return platform.Populate(b) }

func discard(b []byte) { platform.Discard(b) }
