package worker

import (
	"errors"
	"log/slog"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"

	"tandem/internal/platform"
	"tandem/node/engine"
)

const (
	lineMax    = 400 // bytes
	causeLines = 4

	killedForMemory   = "the kernel killed the worker for lack of memory"
	killedFromOutside = "the worker was killed by another program"
)

var (
	// dumpStart matches the first line of the Go runtime's crash report.
	dumpStart = regexp.MustCompile(`^(SIG[A-Z]+: |Exception 0x|panic: |fatal error: )`)
	// fatalError matches the first of the four lines with which ggml's CUDA and HIP backends abort.
	fatalError  = regexp.MustCompile(`^(CUDA|ROCm|MUSA) error: `)
	outOfMemory = regexp.MustCompile(`(?i)out ?of ?(device|host)? ?memory|bad_alloc|(failed to|unable to|cannot) allocate`)
)

// output logs what a worker prints, and remembers the last lines before its stack dump. The line that
// names a fatal error stays, however many follow it.
type output struct {
	log *slog.Logger

	mu      sync.Mutex
	line    []byte
	last    []string
	fatal   string
	dumping bool
}

func (o *output) Write(data []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, c := range data {
		if c == '\n' {
			o.flushLocked()
		} else if len(o.line) < lineMax {
			o.line = append(o.line, c)
		}
	}
	return len(data), nil
}

func (o *output) flushLocked() {
	line := strings.TrimSpace(strings.ToValidUTF8(string(o.line), ""))
	if o.line = o.line[:0]; line == "" {
		return
	}
	o.log.Debug("engine worker", "output", line)
	if !o.dumping {
		o.last = append(o.last[max(0, len(o.last)+1-causeLines):], line)
		o.dumping = dumpStart.MatchString(line)
		if o.fatal == "" && fatalError.MatchString(line) {
			o.fatal = line
		}
	}
}

// forget drops the messages of a start that succeeded.
func (o *output) forget() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.last = nil
}

func (o *output) cause() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.flushLocked()
	if o.fatal != "" && !slices.Contains(o.last, o.fatal) {
		return o.fatal + "; " + strings.Join(o.last, "; ")
	}
	return strings.Join(o.last, "; ")
}

// Circumstantial reports whether an error of a load or a call comes from a lack of memory or a
// kill from outside, and so says nothing about the engine. A failed load has only its text.
func Circumstantial(err error) bool {
	if crash, ok := errors.AsType[*engine.CrashError](err); ok && crash.Kind == engine.CrashKilled {
		return true
	}
	text := err.Error()
	return lacksMemory(err) || strings.Contains(text, killedForMemory) || strings.Contains(text, killedFromOutside)
}

func lacksMemory(err error) bool { return outOfMemory.MatchString(err.Error()) }

// Ended reports whether a call failed because its worker ended, and not with an error of the driver.
func Ended(err error) bool {
	return err != nil && strings.Contains(err.Error(), endedWith)
}

const endedWith = "the worker ended with "

// classify explains the exit of a worker.
func classify(state *os.ProcessState, output string, oomKilled bool) *engine.CrashError {
	const remedy = "; free memory, or lower --ctx, --parallel or --gpu-layers"
	killed := platform.Killed(state, output == "")
	detail := strings.TrimSuffix(endedWith+state.String()+": "+output, ": ")
	switch {
	case killed && oomKilled:
		return &engine.CrashError{Kind: engine.CrashMemory, Detail: killedForMemory + remedy}
	case killed:
		return &engine.CrashError{Kind: engine.CrashKilled, Detail: killedFromOutside}
	case outOfMemory.MatchString(output):
		return &engine.CrashError{Kind: engine.CrashMemory, Detail: detail + remedy}
	}
	return &engine.CrashError{Kind: engine.CrashFault, Detail: detail}
}
