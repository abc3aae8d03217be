package usage

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestHandOverWaitsForTheOutcomeOfAPreload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openIn(t.TempDir())
		record := s.ExpectPreload()
		time.AfterFunc(time.Millisecond, func() { record(Preloads{Count: 1}) })
		began := time.Now()
		s.HandOver(t.Context())
		if rows := s.Rows(); len(rows) != 1 || rows[0].Preloads.Count != 1 || time.Since(began) != time.Millisecond {
			t.Errorf("after %v, the history is %+v", time.Since(began), rows)
		}

		s.ExpectPreload()
		began = time.Now()
		s.HandOver(t.Context())
		if took := time.Since(began); took != handOverTimeout {
			t.Errorf("an outcome that never came was awaited for %v", took)
		}
	})
}
