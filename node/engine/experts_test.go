package engine_test

import (
	"testing"
	"testing/synctest"
	"time"

	"tandem/node/engine"
	"tandem/node/engine/enginetest"
)

// Every step costs a copy of the experts, so the prompt needs full chunks, and the stream more
// than one token beside each.
func TestWideChunksAlternateWithStreams(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, b := start(t, enginetest.Options{Context: 9000, Batch: 2048, ChunkMin: 2048, StepTime: 500 * time.Millisecond}, engine.Config{})
		stream := submit(t, e, engine.Request{Tokens: words(t, prompt(200))})
		next(t, stream)
		before := b.Steps()
		submit(t, e, engine.Request{Tokens: words(t, "x"+prompt(8000)), MaxTokens: 1}).Wait()
		const chunks, between = 4, 2047 / 128
		if steps, want := b.Steps()-before, chunks+(chunks-1)*between; steps < want || steps > want+3 {
			t.Errorf("8,000 tokens beside a stream took %d steps, want about %d", steps, want)
		}
		stream.Cancel()
		stream.Wait()
	})
}

// hostLayers copies some of its layers to the GPU for every chunk.
type hostLayers struct{ *enginetest.Backend }

func (b hostLayers) Info() engine.Info {
	info := b.Backend.Info()
	info.CopiesWeights = true
	return info
}

func TestLayersOnTheCPUAreCopiedOncePerFullChunk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := enginetest.New(enginetest.Options{Context: 4000, Batch: 512, ChunkMin: 512, StepTime: 500 * time.Millisecond})
		e := engine.New(hostLayers{b}, engine.Config{})
		defer e.Close(t.Context())
		stream := submit(t, e, engine.Request{Tokens: words(t, prompt(100))})
		next(t, stream)
		before := b.Steps()
		submit(t, e, engine.Request{Tokens: words(t, "x"+prompt(500)), MaxTokens: 1}).Wait()
		if steps := b.Steps() - before; steps > 3 {
			t.Errorf("500 tokens beside a stream took %d steps", steps)
		}
		stream.Cancel()
		stream.Wait()
	})
}

// hostExperts has experts that the CPU computes in batches of up to 31 tokens.
type hostExperts struct{ *enginetest.Backend }

func (b hostExperts) Info() engine.Info {
	info := b.Backend.Info()
	info.HostBatch = 31
	return info
}

func TestAShortPromptCopiesNoExperts(t *testing.T) {
	for tokens, want := range map[int]int{20: 20, 93: 31, 94: 94} {
		e := engine.NewStepped(hostExperts{enginetest.New(enginetest.Options{})}, engine.Config{Now: frozen})
		submit(t, e, engine.Request{Tokens: words(t, prompt(tokens)), MaxTokens: 1})
		turns(t, e, 1)
		if got := e.BatchSizes()[""]; got != want {
			t.Errorf("a prompt of %d tokens begins with a step of %d, want %d", tokens, got, want)
		}
		e.CloseStepped()
	}
}
