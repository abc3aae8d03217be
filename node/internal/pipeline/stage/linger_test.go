package stage

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"tandem/node/internal/proc"
)

func TestLayersLingerOnlyWhileTheyAreOfUse(t *testing.T) {
	for name, c := range map[string]struct {
		before, after func(*loaded) // the end of the session
		olderHead     bool
		shape         string
		kept          bool
	}{
		"an equal plan":      {shape: "a", kept: true},
		"a late equal plan":  {shape: "a", kept: true, after: func(*loaded) { time.Sleep(lingerTime - time.Second) }},
		"other cuts":         {shape: "b"},
		"no plan in time":    {shape: "a", after: func(*loaded) { time.Sleep(lingerTime + time.Second) }},
		"memory is wanted":   {shape: "a", after: func(l *loaded) { l.yield(nil) }},
		"the worker crashes": {shape: "a", after: func(l *loaded) { l.unfit.Store(true) }},
		"an unload":          {shape: "a", before: func(l *loaded) { l.unfit.Store(true) }},
		"an older head":      {shape: "a", olderHead: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			sv, l, closed := serverWithLayers()
			if c.before != nil {
				c.before(l)
			}
			if sv.release(l, !c.olderHead); c.after != nil {
				c.after(l)
			}
			got := sv.takeOver(t.Context(), "digest", c.shape)
			if sv.env.Wait(); (got == l) != c.kept || (*closed == 0) != c.kept || *closed+len(sv.loaded) != 1 {
				t.Errorf("%s: taken over: %v, closed %d times", name, got == l, *closed)
			}
		})
	}
}

func TestANewSessionWaitsForTheOldOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sv, l, closed := serverWithLayers()
		if sv.takeOver(t.Context(), "digest", "a") != nil {
			t.Error("layers in use were taken over")
		}
		time.AfterFunc(handoverTime/2, func() { sv.release(l, true) })
		got := sv.takeOver(t.Context(), "digest", "a")
		synctest.Wait() // release has started its goroutine
		if sv.env.Wait(); got != l || *closed != 0 {
			t.Errorf("taken over: %v, closed %d times", got == l, *closed)
		}
	})
}

func serverWithLayers() (sv *Server, l *loaded, closed *int) {
	closed = new(int)
	l = &loaded{Layers: &Layers{Close: func() { *closed++ }}, digest: "digest", shape: "a", idle: make(chan struct{})}
	l.wanted, l.yield = context.WithCancelCause(context.Background())
	return &Server{env: &proc.Env{}, loaded: []*loaded{l}}, l, closed
}
