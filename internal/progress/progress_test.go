package progress

import (
	"io"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// lastRow is what a terminal shows in its last row.
func lastRow(screen *strings.Builder) string {
	text := screen.String()
	return strings.TrimSuffix(text[strings.LastIndexAny(text, "\r\n")+1:], eraseRest)
}

func TestWithoutATerminalNothingIsDrawn(t *testing.T) {
	var screen strings.Builder
	l := New(&screen)
	l.Show("a")
	l.Bar("b", 1, 2, "")
	l.Bytes("c", 1, 2)
	io.WriteString(l.Above(&screen), "text\n")
	if screen.String() != "text\n" {
		t.Errorf("%q", screen.String())
	}
}

func TestTextAppearsAboveTheLine(t *testing.T) {
	var screen strings.Builder
	l := NewFixed(&screen, 8)
	l.Show("")
	l.Show("wor\x1bking hard")
	l.Show("wor\x1bking hard")
	io.WriteString(l.Above(&screen), "text\n")
	l.Show("")
	const row, erased = "\rworking" + eraseRest, "\r" + eraseRest
	if want := row + erased + "text\n" + row + erased; screen.String() != want {
		t.Errorf("%q, want %q", screen.String(), want)
	}
}

func TestBytesEstimatesFromWhereItResumed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var screen strings.Builder
		l := NewFixed(&screen, 80)
		l.Bytes("model", 40<<20, 100<<20)
		l.Bytes("model", 45<<20, 100<<20)
		if got, want := lastRow(&screen), "model [########............]  40 % of 100 MiB"; got != want {
			t.Errorf("%q, want %q", got, want)
		}
		time.Sleep(2 * time.Second)
		l.Bytes("model", 50<<20, 100<<20)
		if got, want := lastRow(&screen), "model [##########..........]  50 % of 100 MiB, 10 s left"; got != want {
			t.Errorf("%q, want %q", got, want)
		}
	})
}

func TestBarsFitAndKeepTheEndOfTheLabel(t *testing.T) {
	for seed := range uint64(500) {
		r := rand.New(rand.NewPCG(seed, 0))
		var screen strings.Builder
		columns := 2 + r.IntN(150)
		NewFixed(&screen, columns).Bar(strings.Repeat("é", r.IntN(200))+"END", r.Int64N(300)-100, r.Int64N(110)-10, "of 1.0 GiB, 20 min left")
		row := lastRow(&screen)
		whole := strings.Contains(row, "END [") && strings.HasSuffix(row, " left")
		if len([]rune(row)) >= columns || columns >= 60 && !whole {
			t.Fatalf("seed %d, %d columns: %q", seed, columns, row)
		}
	}
}
