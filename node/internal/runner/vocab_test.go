package runner

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"tandem/node/engine"
	"tandem/node/internal/config"
	"tandem/node/internal/proc"
	"tandem/node/internal/reports"
)

type countedReader struct {
	engine.VocabReader
	closed atomic.Int32
}

func (r *countedReader) Close() { r.closed.Add(1) }

func TestIdleVocabularyWorkerIsClosed(t *testing.T) {
	for _, inWorker := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			v := &Idle(&proc.Env{Config: config.Config{Engine: "embedded"}}).Vocabs
			source := &countedReader{}
			o := &Vocab{key: " ", ready: make(chan struct{}), source: source, inWorker: inWorker}
			close(o.ready)
			v.mu.open = []*Vocab{o}
			after := func(d time.Duration, closed bool) {
				t.Helper()
				time.Sleep(d)
				synctest.Wait()
				if n := source.closed.Load(); n > 1 || (n == 1) != closed {
					t.Fatalf("in a worker: %v; closed %d times", inWorker, n)
				}
			}
			for range 2 {
				if got, err := v.Open(t.Context(), reports.Target{}); got != o {
					t.Fatal(got, err)
				}
				after(2*workerVocabIdle, false)
				v.Release(o)
				after(workerVocabIdle-time.Second, false)
			}
			after(time.Second, inWorker)
			v.Close()
			after(time.Hour, true)
		})
	}
}
