package stock

import (
	"reflect"
	"slices"
	"testing"
)

// FuzzParseFormat checks that a format which was accepted encodes to a sample of itself.
func FuzzParseFormat(f *testing.F) {
	rows := []rowFormat{{1, 64}, {1, 64}, {8, 34}}
	sample := func(format *stateFormat) []byte {
		cells := slices.Repeat([][]int32{{0, 1}}, len(format.caches))
		size, _ := format.encode(nil, cells, 1)
		raw := make([]byte, size)
		format.encode(raw, cells, 1)
		return raw
	}
	seed := &stateFormat{
		prefix: []uint32{7, 0}, streams: 2,
		caches: []section{{plainCell, []uint32{0, 1, 0, 0}, rows[:2], nil}, {extendedCell, []uint32{0, 1, 64, 0}, rows[2:], nil}},
		state:  &section{header: []uint32{0, 3}, rows: []rowFormat{{typeF32, 16}}},
	}
	raw := sample(seed)
	if got, err := parseFormat(raw, 2, rows); err != nil || !reflect.DeepEqual(got, seed) {
		f.Fatalf("parsed %+v, %v", got, err)
	}
	f.Add(raw)
	f.Add(raw[:len(raw)-1])
	f.Fuzz(func(t *testing.T, raw []byte) {
		format, err := parseFormat(raw, 2, rows)
		if err != nil {
			return
		}
		encoded := sample(format)
		if again, err := parseFormat(encoded, 2, rows); err != nil || len(encoded) != len(raw) || !reflect.DeepEqual(again, format) {
			t.Fatalf("%+v became %+v, %v", format, again, err)
		}
	})
}
