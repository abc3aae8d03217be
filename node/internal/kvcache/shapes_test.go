package kvcache

import (
	"encoding/hex"
	"encoding/json"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"tandem/kvstore/block"
)

// shapedTraits are those of a model with a number.
func shapedTraits(n int) block.Traits {
	row := block.Row{Type: block.F16, Values: 32 * (n + 1)}
	return block.Traits{Model: [32]byte{byte(n), 1}, Architecture: "llama", Engine: "llama.cpp ec98e2002, rows 1", Shape: block.Shape{Layers: []block.Layer{{K: row, V: row}}}, BlockTokens: 64}
}

func TestShapesOutliveTheNode(t *testing.T) {
	file, log := filepath.Join(t.TempDir(), shapesFile), slog.New(slog.DiscardHandler)
	first := openShapes(file, log)
	for n := range shapesMax + 2 {
		first.add(shapedTraits(n))
		first.add(shapedTraits(n))
	}
	again := openShapes(file, log)
	for n := range shapesMax + 2 {
		want := shapedTraits(n)
		if shape, known := again.of(want.Fingerprint()); known != (n >= 2) || known && !reflect.DeepEqual(shape, want.Shape) {
			t.Errorf("model %d: %+v, %t", n, shape, known)
		}
	}
	data, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	for name, bad := range map[string]string{"cut": string(data[:len(data)/2]), "empty": "", "no shape": strings.ReplaceAll(string(data), "Layers", "layer"),
		"too many": "[" + strings.Repeat("{},", shapesMax) + "{}]", "too long": string(data) + strings.Repeat(" ", shapesFileMax)} {
		if err := os.WriteFile(file, []byte(bad), 0o600); err != nil {
			t.Fatal(err)
		}
		s := openShapes(file, log)
		if len(s.mu.shapes) > 0 {
			t.Errorf("%s: %d shapes are known", name, len(s.mu.shapes))
		}
		s.add(shapedTraits(1))
		if _, known := openShapes(file, log).of(shapedTraits(1).Fingerprint()); !known {
			t.Errorf("%s: the file is not replaced", name)
		}
	}
}

// FuzzShapes: what is taken is valid, and written again as it was.
func FuzzShapes(f *testing.F) {
	seed, err := json.Marshal([]block.Traits{shapedTraits(1), shapedTraits(2)})
	if err != nil {
		f.Fatal(err)
	}
	f.Add(seed)
	f.Add([]byte(`[{"Shape":{"Layers":[{"K":{"Type":1,"Values":-1}}]},"BlockTokens":64}]`))
	f.Fuzz(func(t *testing.T, data []byte) {
		traits, err := decodeShapes(data)
		if err != nil {
			return
		}
		again, err := json.Marshal(traits)
		if err != nil {
			t.Fatal(err)
		}
		second, err := decodeShapes(again)
		if err != nil || len(second) != len(traits) {
			t.Fatalf("%d models, then %d: %v", len(traits), len(second), err)
		}
		for i := range traits {
			if traits[i].Fingerprint() != second[i].Fingerprint() || traits[i].Shape.Bytes() < 1 {
				t.Errorf("%+v became %+v", traits[i], second[i])
			}
		}
	})
}

// TestBlocksBeforeTheirModelIsLoaded: how blocks were named last is known of a file.
func TestBlocksBeforeTheirModelIsLoaded(t *testing.T) {
	k := &Cache{shapes: openShapes(filepath.Join(t.TempDir(), shapesFile), slog.New(slog.DiscardHandler))}
	last := shapedTraits(1)
	last.BlockTokens = 32
	k.shapes.add(shapedTraits(1))
	k.shapes.add(last)
	k.shapes.add(shapedTraits(2))
	if got, ok := k.LastTraits(hex.EncodeToString(last.Model[:])); !ok || got.BlockTokens != 32 {
		t.Errorf("%+v, %t", got, ok)
	}
	for _, digest := range []string{"", "00", hex.EncodeToString(make([]byte, 32))} {
		if _, ok := k.LastTraits(digest); ok {
			t.Errorf("%q is known", digest)
		}
	}
	if _, ok := (*Cache)(nil).LastTraits(hex.EncodeToString(last.Model[:])); ok {
		t.Error("nothing is kept, and yet known")
	}
}
