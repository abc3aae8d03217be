package block

import (
	"bytes"
	"encoding/binary"
	"testing"
)

func TestFinite16AtEveryPosition(t *testing.T) {
	for at := 0; at < 300; at += 2 {
		for value, want := range map[uint16]bool{0x7bff: true, 0x007c: true, 0x7c00: false, 0xfc00: false, 0x7e01: false} {
			rows := bytes.Repeat([]byte{0xff, 0xfb}, 150)
			binary.LittleEndian.PutUint16(rows[at:], value)
			if got := finite16(rows); got != want {
				t.Fatalf("%#x at byte %d: finite is %v", value, at, got)
			}
		}
	}
}
