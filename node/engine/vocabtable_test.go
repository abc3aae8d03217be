package engine_test

import (
	"encoding/json"
	"testing"

	"tandem/node/engine"
)

func FuzzVocabTable(f *testing.F) {
	for _, offsets := range []string{"0,1,3", "0,4,3", "0,1,9", "3"} {
		f.Add(`{"Texts":"YWJj","Flags":"AAE=","Offsets":[` + offsets + `]}`)
	}
	f.Fuzz(func(t *testing.T, data string) {
		var v *engine.VocabTable
		if json.Unmarshal([]byte(data), &v) != nil || v.Validate() != nil {
			return
		}
		total := 0
		for token := engine.Token(-1); int(token) <= v.Size(); token++ {
			total += len(v.Piece(token, true))
		}
		if total > len(v.Texts) {
			t.Errorf("pieces have %d bytes, the texts %d", total, len(v.Texts))
		}
	})
}
