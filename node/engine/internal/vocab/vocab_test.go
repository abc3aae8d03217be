package vocab

import (
	"strings"
	"testing"
)

func TestCutRun(t *testing.T) {
	long := strings.Repeat("x", RunMax)
	tests := []struct {
		name, text string
		n, longest int
	}{
		{"empty", "", 0, 0},
		{"words", "ab cde  f", 9, 3},
		{"just fits", long + " ", RunMax + 1, RunMax},
		{"too long", " " + long + "x", RunMax + 1, RunMax},
		{"blanks", "a" + strings.Repeat(" ", RunMax+5), RunMax + 1, RunMax},
		{"whole characters", long[1:] + "é", RunMax - 1, RunMax - 1},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			if n, longest := cutRun(tt.text); n != tt.n || longest != tt.longest {
				t.Errorf("cutRun = %d, %d, want %d, %d", n, longest, tt.n, tt.longest)
			}
		})
	}
}
