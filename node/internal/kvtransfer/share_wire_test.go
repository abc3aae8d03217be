package kvtransfer

import (
	"bytes"
	"encoding/binary"
	"math"
	"slices"
	"testing"

	"tandem/node/engine"
	"tandem/xfer"
)

func FuzzReadPiece(f *testing.F) {
	const chunk = 2
	cut := engine.Cut{Layer: 1, Width: 2, Rows: floats(1), StateBytes: 4}
	for _, c := range []struct {
		header, body string
		valid        bool
	}{
		{`{"tokens":1,"data":12,"state":4}`, "activaterowsstat", true},
		{`{"state":4}`, "stat", true},
		{`{"tokens":1,"data":12}`, "activate\xff\xff\xff\xff", false},
		{`{"state":4}`, "\xff\xff\xff\xff", false},
		{`{"tokens":1,"data":12}`, "short", false},
		{`{"tokens":-1,"data":-12}`, "", false},
		{`{"tokens":1,"data":1000000000000}`, "", false},
		{`{"refused":"no"}`, "", false},
		{`{}`, "", false},
	} {
		var stream bytes.Buffer
		if err := xfer.WriteMessage(&stream, []byte(c.header)); err != nil {
			f.Fatal(err)
		}
		stream.WriteString(c.body)
		f.Add(slices.Clone(stream.Bytes()))
		if err := readPiece(&stream, cut, chunk, &engine.Piece{}); (err == nil) != c.valid {
			f.Errorf("%s: %v", c.header, err)
		}
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		var p engine.Piece
		if readPiece(bytes.NewReader(data), cut, chunk, &p) != nil {
			return
		}
		if p.Tokens > chunk || len(p.Data) != p.Tokens*cut.TokenBytes() {
			t.Fatalf("accepted %+v", p)
		}
		for value := range slices.Chunk(slices.Concat(p.Data, p.State), 4) {
			if v := float64(math.Float32frombits(binary.LittleEndian.Uint32(value))); math.IsNaN(v) || math.IsInf(v, 0) {
				t.Fatalf("accepted %v", v)
			}
		}
	})
}
