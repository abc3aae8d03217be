package cli

import (
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
)

func TestABlockedTerminalDoesNotBlockTheLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		screen, terminal := io.Pipe()
		q := newLogQueue(terminal)
		fmt.Fprintln(q, "first")
		synctest.Wait()
		for range logQueueLines + 7 {
			fmt.Fprintln(q, "line")
		}
		var shown []byte
		go func() { shown, _ = io.ReadAll(screen) }()
		synctest.Wait()
		fmt.Fprintln(q, "last")
		q.close()
		terminal.Close()
		synctest.Wait()
		want := "first\n" + strings.Repeat("line\n", logQueueLines) + "tandem: 7 log lines were dropped while the terminal took no output\nlast\n"
		if string(shown) != want {
			t.Errorf("%d bytes that end in %q", len(shown), shown[max(0, len(shown)-100):])
		}
	})
}
