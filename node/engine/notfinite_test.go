package engine_test

import (
	"errors"
	"strings"
	"testing"

	"tandem/node/engine"
	"tandem/node/engine/enginetest"
)

func TestOnlyDifferentBadEmbeddingsInARowAreACrash(t *testing.T) {
	broken := make(chan *engine.CrashError, 8)
	backend := &overflowingBackend{Backend: enginetest.New(enginetest.Options{Pooled: true})}
	e := engine.New(backend, engine.Config{Hooks: engine.Hooks{Broken: func(c *engine.CrashError) { broken <- c }}})
	defer e.Close(t.Context())
	jobs := []string{"a!", "a!", "a!", "b! c! d!", "good", "c!", "d!", "e!"}
	for i, job := range jobs {
		var inputs [][]engine.Token
		for _, text := range strings.Fields(job) {
			inputs = append(inputs, words(t, text))
		}
		_, err := e.Embed(t.Context(), inputs)
		_, crashed := errors.AsType[*engine.CrashError](err)
		if want := i == len(jobs)-1; crashed != want || (len(broken) == 1) != want {
			t.Fatalf("job %d: %v, after %d crashes", i, err, len(broken))
		}
	}
}
