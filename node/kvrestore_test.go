package node

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"tandem/kvstore"
	"tandem/kvstore/block"
)

// A source is awaited for as long as it beats prefill, however long that is.
func TestRestoreBudget(t *testing.T) {
	const blocks = 500 // 50 s of prefill
	for name, c := range map[string]struct {
		perBlock, within time.Duration
		want             error
	}{
		"faster than prefill": {90 * time.Millisecond, 45 * time.Second, nil},
		"slower than prefill": {time.Second, 14 * time.Second, errSlowerThanPrefill},
		"frozen":              {time.Hour, 13 * time.Second, errSlowerThanPrefill},
	} {
		synctest.Test(t, func(t *testing.T) {
			store, err := kvstore.Open(kvstore.Options{RAMBytes: 1 << 10})
			if err != nil {
				t.Fatal(err)
			}
			defer store.Close(t.Context())
			h := block.Header{ID: block.ID{1}, Parent: block.ID{2}, Count: 1, Tokens: []block.Token{1}, PayloadBytes: 64}
			w, _ := store.Reserve(h)
			w.Commit()
			s := &restoreStream{blockTokens: 1, window: 1, cost: ModelRates{PrefillMs: 100}.prefillCost, closed: true}
			begin := time.Now()
			err = s.fill(t.Context(), blocks, restoreGrace, func(ctx context.Context, _, _ int) error {
				select {
				case <-time.After(c.perBlock):
				case <-ctx.Done():
				}
				return store.Read(ctx, []block.ID{h.ID}, s.push)
			})
			if took := time.Since(begin); !errors.Is(err, c.want) || took > c.within || err == nil && s.next != blocks {
				t.Errorf("%s: %v after %s and %d blocks; want %v within %s", name, err, took, s.next, c.want, c.within)
			}
		})
	}
}
