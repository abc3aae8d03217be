package runner

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

func TestLockedWeightsAreGivenUpOnlyInAShortage(t *testing.T) {
	for later, want := range map[int64]bool{3 << 30: false, 1 << 30: true} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			start := time.Now()
			free := func() (int64, bool) {
				if time.Since(start) < 10*time.Second {
					return 10 << 30, true
				}
				return later, true
			}
			if got := awaitShortage(ctx, 45<<30, free); got != want || time.Since(start) < 10*time.Second {
				t.Errorf("with %d bytes free, the shortage is %v after %v", later, got, time.Since(start))
			}
		})
	}
}
