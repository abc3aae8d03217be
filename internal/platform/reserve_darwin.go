package platform

func reserve(size int) ([]byte, error) { return allocate(size) }

func commit([]byte) error { return nil }
