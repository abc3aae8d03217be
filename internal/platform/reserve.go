package platform

// Reserve returns zeroed address space of any size, of which only the pages in use cost memory.
// A range must be passed to Commit before it is read or written. Free releases the whole.
func Reserve(size int) ([]byte, error) { return reserve(size) }

// Commit makes a part of what Reserve returned usable.
func Commit(part []byte) error { return commit(part) }
