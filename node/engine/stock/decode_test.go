package stock

import (
	"errors"
	"testing"

	"tandem/node/engine"
)

func TestFailedDeviceIsACrash(t *testing.T) {
	for _, c := range []struct {
		status         int
		log            string
		fails, crashes bool
	}{
		{0, "", false, false},
		{1, "", true, false},
		{-1, "invalid token", true, false},
		{-3, "", true, true},
		{0, "ggml_metal_synchronize: error: command buffer 0 failed with status 5\n", true, true},
	} {
		err := decodeError(c.status, c.log)
		if _, crash := errors.AsType[*engine.CrashError](err); crash != c.crashes || (err != nil) != c.fails {
			t.Errorf("%+v: %v", c, err)
		}
	}
}
