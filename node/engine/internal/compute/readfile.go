package compute

// #include <stdlib.h>
// #include "readfile.h"
import "C"

import (
	"fmt"
	"unsafe"
)

// ReadFile fills host memory that a backend has allocated.
func ReadFile(path string, offset int64, to []byte) error {
	name := C.CString(path)
	defer C.free(unsafe.Pointer(name))
	if !C.cmp_read_file(name, C.int64_t(offset), unsafe.Pointer(unsafe.SliceData(to)), C.size_t(len(to))) {
		return fmt.Errorf("%d bytes at offset %d of %s cannot be read", len(to), offset, path)
	}
	return nil
}
