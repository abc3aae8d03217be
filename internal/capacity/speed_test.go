package capacity

import "testing"

func TestPrefillGrowsWithThePosition(t *testing.T) {
	for _, c := range []struct {
		from, to       int
		doubling, want float64
	}{{0, 1000, 0, 1000}, {0, 1000, 1000, 1500}, {1000, 3000, 1000, 6000}, {0, 3000, 1000, 1500 + 6000}, {500, 400, 1000, 0}} {
		if got := PrefillTokens(c.from, c.to, c.doubling); got != c.want {
			t.Errorf("%+v: %g", c, got)
		}
	}
}

func TestStepTime(t *testing.T) {
	type point [2]int
	rising := []point{{1, 10}, {2, 12}, {4, 20}}
	for _, c := range []struct {
		points        []point
		streams, want float64
	}{
		{nil, 1, 0}, {rising[:1], 5, 10},
		{rising, 1, 10}, {rising, 1.5, 11}, {rising, 3, 16}, {rising, 6, 28},
		{[]point{{1, 10}, {2, 8}}, 20, 4},
	} {
		if got := StepTime(c.points, c.streams, func(p point) (int, float64) { return p[0], float64(p[1]) }); got != c.want {
			t.Errorf("%v streams on %v take %v, want %v", c.streams, c.points, got, c.want)
		}
	}
}
