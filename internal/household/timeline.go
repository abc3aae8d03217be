package household

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"
)

const (
	// LogsVariable names a directory that gets the whole timeline of each failed test.
	LogsVariable = "TANDEM_TEST_TIMELINES"

	linesKept  = 200_000
	linesShown = 150 // of the nodes' logs; notes are always shown
)

// timeline merges the test's notes with the logs of all nodes.
type timeline struct {
	began time.Time

	mu    sync.Mutex
	lines []line
}

type line struct {
	at     time.Duration
	source string // "" for a note
	text   string
}

func (l line) String() string {
	source := l.source
	if source == "" {
		source = ">>>"
	}
	return fmt.Sprintf("%9.3f %-7s %s", l.at.Seconds(), source, l.text)
}

func (tl *timeline) note(text string) { tl.add("", text) }

func (tl *timeline) add(source, text string) {
	tl.mu.Lock()
	defer tl.mu.Unlock()
	if len(tl.lines) >= linesKept {
		tl.lines = tl.lines[linesKept/2:]
	}
	tl.lines = append(tl.lines, line{time.Since(tl.began), source, text})
}

// text has all notes, and the last logLines lines of the logs.
func (tl *timeline) text(logLines int) string {
	tl.mu.Lock()
	defer tl.mu.Unlock()
	var b strings.Builder
	for i, l := range tl.lines {
		if l.source == "" || i >= len(tl.lines)-logLines {
			fmt.Fprintln(&b, l)
		}
	}
	return b.String()
}

func (tl *timeline) tail() string { return tl.text(linesShown) }

var notInFileNames = regexp.MustCompile(`[^\w.-]+`)

// report shows the timeline of a failed test.
func (tl *timeline) report(t *testing.T) {
	if !t.Failed() {
		return
	}
	dir := os.Getenv(LogsVariable)
	if dir == "" {
		t.Logf("timeline, in virtual seconds; %s=DIR saves it with all logs:\n%s", LogsVariable, tl.tail())
		return
	}
	path := filepath.Join(dir, notInFileNames.ReplaceAllString(t.Name(), "_")+".log")
	err := os.MkdirAll(dir, 0o755)
	if err == nil {
		err = os.WriteFile(path, []byte(tl.text(linesKept)), 0o644)
	}
	if err != nil {
		t.Error(err)
	}
	t.Logf("timeline, in virtual seconds; %s has it with all logs:\n%s", path, tl.text(0))
}

// logWriter puts the log of one process into the timeline, until the process is killed.
type logWriter struct{ p *process }

func (w logWriter) Write(b []byte) (int, error) {
	if w.p.killed.Load() {
		return len(b), nil
	}
	text := strings.TrimSuffix(string(b), "\n")
	if strings.HasPrefix(text, "time=") {
		_, text, _ = strings.Cut(text, " ")
	}
	w.p.machine.house.timeline.add(w.p.machine.Spec.Name, text)
	if onLog := w.p.machine.Spec.OnLog; onLog != nil {
		onLog(text)
	}
	return len(b), nil
}
