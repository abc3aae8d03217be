package engine_test

import (
	"testing"
	"testing/synctest"
	"time"

	"tandem/node/engine"
	"tandem/node/engine/enginetest"
)

// stuckEncoder does not finish a step until it is released.
type stuckEncoder struct {
	engine.Backend
	engine.VisionBackend
	release chan struct{}
}

func (stuckEncoder) SetMedia(engine.SeqID, []engine.Media) {}

func (b stuckEncoder) Info() engine.Info {
	info := b.Backend.Info()
	info.Vision = true
	return info
}

func (b stuckEncoder) Decode(*engine.Batch) error {
	<-b.release
	return &engine.CrashError{Kind: engine.CrashHang}
}

func TestEncodingIsNoStallAtFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := stuckEncoder{Backend: enginetest.New(enginetest.Options{}), release: make(chan struct{})}
		e := engine.New(b, engine.Config{})
		defer e.Close(t.Context())
		defer close(b.release)
		image := engine.Media{To: 4, Layout: engine.ImageLayout{Chunks: []engine.ImageChunk{{Rows: 4, Positions: 4}}}}
		submit(t, e, engine.Request{Tokens: append(image.Placeholders(), 70), Media: []engine.Media{image}})
		for _, want := range []time.Duration{0, 2 * time.Minute} {
			<-time.After(6 * time.Minute)
			if got := e.Stats().Stalled; got != want {
				t.Errorf("stalled for %v, want %v", got, want)
			}
		}
	})
}
