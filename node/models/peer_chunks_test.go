package models

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestBackgroundHashGivesWayToAWantedFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s Store
		s.peers.init()
		pauses := func(path string, want time.Duration) {
			t.Helper()
			start := time.Now()
			err := s.hashPause(t.Context(), path, time.Second)
			if got := time.Since(start); err != nil || got < want || got > want+hashYield {
				t.Errorf("%s pauses for %v (%v), want %v", path, got, err, want)
			}
		}
		pauses("first", 3*time.Second)
		time.AfterFunc(time.Minute, s.peers.want("last"))
		pauses("last", 0)
		pauses("first", time.Minute)

		s.peers.want("last")
		time.AfterFunc(10*time.Second, func() { s.peers.want("first") })
		pauses("first", 10*time.Second)
	})
}
