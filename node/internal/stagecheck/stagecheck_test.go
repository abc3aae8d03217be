package stagecheck

import (
	"context"
	"errors"
	"path/filepath"
	"testing"

	"tandem/node/engine/llama"
	"tandem/node/models"
	"tandem/node/models/gguf/gguftest"
	"tandem/node/models/slice"
)

func TestComparisonTellsWrongStagesFromNone(t *testing.T) {
	path := filepath.Join(t.TempDir(), "deep.gguf")
	if err := writeTo(path, gguftest.Named("llama", 4)); err != nil {
		t.Fatal(err)
	}
	store, err := models.Open(models.Config{Dir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	if _, err := store.AddPath(path); err != nil {
		t.Fatal(err)
	}
	m, header, err := store.Inspect("deep")
	if err != nil {
		t.Fatal(err)
	}
	reference, err := Record(t.Context(), llama.Driver(), m, header, 1)
	if err != nil {
		t.Fatal(err)
	}
	right := StoreSlicer(store, m.Name)
	for want, cut := range map[error]Slicer{
		nil: right,
		ErrDiffers: func(ctx context.Context, from, to int) (slice.Stage, error) {
			return right(ctx, from+from/2, to) // leaves out a layer
		},
		ErrNotRun: func(context.Context, int, int) (slice.Stage, error) {
			return slice.Stage{}, errors.New("the disk is full")
		},
	} {
		if err := reference.Compare(t.Context(), []int{2}, cut); !errors.Is(err, want) {
			t.Errorf("got %v, want %v", err, want)
		}
	}
}
