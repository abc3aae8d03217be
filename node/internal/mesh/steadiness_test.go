package mesh

import "testing"

func TestRankAsVoter(t *testing.T) {
	type machine struct{ joined, sleeps, battery bool }
	bestFirst := []machine{
		{},
		{joined: true},
		{battery: true},
		{joined: true, battery: true},
		{sleeps: true, battery: true},
	}
	rank := func(m machine) int { return rankAsVoter(m.joined, m.sleeps, m.battery) }
	for i := 1; i < len(bestFirst); i++ {
		if rank(bestFirst[i-1]) <= rank(bestFirst[i]) {
			t.Errorf("%+v does not rank above %+v", bestFirst[i-1], bestFirst[i])
		}
	}
	for m, released := range map[machine]int{{}: 1, {joined: true}: 0, {sleeps: true}: -1} {
		if rank(m) != released {
			t.Errorf("%+v has rank %d, and %d in released versions", m, rank(m), released)
		}
	}
}
