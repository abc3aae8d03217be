//go:build !linux

package platform

import (
	"errors"
	"os"
)

func dropPageCache(string) bool { return false }

func reopenDirect(*os.File) (*os.File, error) { return nil, errors.ErrUnsupported }
