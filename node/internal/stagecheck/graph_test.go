package stagecheck

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"tandem/node/engine"
	"tandem/node/engine/stagetest"
	"tandem/node/models"
	"tandem/node/models/gguf"
	"tandem/node/models/slice"
)

// unsplit are the architectures that no stage can run. The first four write text by diffusion.
var unsplit = []string{"dream", "llada", "llada-moe", "rnd1", "hrm_text"}

// TestGraphSweep cuts the graph of every architecture that llama.cpp generates into three stages. They must equal
// the whole model with several sequences and indexers that select, and after a restore. The list of package
// slice must be its outcome.
func TestGraphSweep(t *testing.T) {
	if *samples == "" {
		t.Skip("needs the models that `make test-architectures` generates")
	}
	paths, err := filepath.Glob(filepath.Join(*samples, "*.gguf"))
	if err != nil || len(paths) == 0 {
		t.Fatalf("no models in %s: %v", *samples, err)
	}
	driver := stagetest.FromGraph(stockWorker(t))
	var mu sync.Mutex
	proved := map[string]bool{}
	tried, split := 0, 0
	t.Run("model", func(t *testing.T) {
		for _, path := range paths {
			t.Run(strings.TrimSuffix(filepath.Base(path), ".gguf"), func(t *testing.T) {
				t.Parallel()
				metadata, err := gguf.FullMetadata(path)
				if err != nil {
					t.Fatal(err)
				}
				arch := metadata["general.architecture"].(string)
				defer func() {
					mu.Lock()
					defer mu.Unlock()
					tried++
					if !t.Failed() && !slices.Contains(unsplit, arch) {
						proved[arch] = true
						split++
					}
				}()
				if slices.Contains(unsplit, arch) {
					return
				}
				deep, header := deepened(t, path)
				if _, err := slice.DescribeSparse(header); err != nil {
					t.Fatal(err)
				}
				stagetest.CompareFile(t, driver, deep, overrides(header), 3, 5)
			})
		}
	})
	t.Logf("%d of %d models split bit for bit", split, tried)
	if tried == len(paths) && !t.Failed() { // else -run has selected some
		checkFile(t, "../../models/slice/graph_proofs.txt", "", "", strings.Join(slices.Sorted(maps.Keys(proved)), "\n")+"\n")
	}
}

// glm-dsa passes the cells that one layer has selected to later ones.
func TestProofRefusesWrongCutsAndCells(t *testing.T) {
	if *samples == "" {
		t.Skip("needs the models that `make test-architectures` generates")
	}
	path, header := deepened(t, filepath.Join(*samples, "glm-dsa-moe.gguf"))
	m := models.Model{Path: path}
	driver := stockWorker(t)
	for want, spoil := range map[string]func(*engine.LoadOptions, *spoilt){
		"":                       func(*engine.LoadOptions, *spoilt) {},
		"but the previous stage": func(o *engine.LoadOptions, _ *spoilt) { o.Stage.From++ },
		"512 cells":              func(o *engine.LoadOptions, _ *spoilt) { o.Context = 512 },
		"other KV cells":         func(o *engine.LoadOptions, s *spoilt) { o.Sequences, s.shift = 3, 1 },
		ErrDiffers.Error():       func(_ *engine.LoadOptions, s *spoilt) { s.zeroes = true },
	} {
		reference, err := Record(t.Context(), spoiling{driver, spoil}, m, header, 1)
		if err != nil {
			t.Fatal(err)
		}
		err = reference.Compare(t.Context(), []int{2}, reference.InPlace(m))
		if (err == nil) != (want == "") || errors.Is(err, ErrNotRun) || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

// spoiling changes the last stage.
type spoiling struct {
	engine.Driver
	spoil func(*engine.LoadOptions, *spoilt)
}

func (d spoiling) Load(ctx context.Context, o engine.LoadOptions) (engine.Backend, error) {
	if !o.Stage.Input {
		return d.Driver.Load(ctx, o)
	}
	var s spoilt
	d.spoil(&o, &s)
	b, err := d.Driver.Load(ctx, o)
	s.StageBackend, _ = b.(engine.StageBackend)
	return s, err
}

type spoilt struct {
	engine.StageBackend
	shift  engine.SeqID // moves each sequence to another stream
	zeroes bool         // loses some of what it receives
}

func (s spoilt) DecodeStage(b *engine.Batch, in, out []float32) error {
	moved := *b
	moved.Seq = nil
	for _, seq := range b.Seq {
		moved.Seq = append(moved.Seq, seq+s.shift)
	}
	if s.zeroes {
		clear(in[2:])
	}
	return s.StageBackend.DecodeStage(&moved, in, out)
}

// deepened writes a sample with eight layers.
func deepened(t *testing.T, path string) (string, *gguf.File) {
	sample, err := openSample(path)
	if err != nil {
		t.Fatal(err)
	}
	deep := filepath.Join(t.TempDir(), "deep.gguf")
	if err := sample.deepen(deep, variant{layers: 8, selective: true}); err != nil {
		t.Fatal(err)
	}
	header, err := gguf.Open(deep)
	if err != nil {
		t.Fatal(err)
	}
	return deep, header
}
