package cli

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"runtime/debug"
	"sync"

	"github.com/spf13/cobra"

	"tandem/internal/platform"
	"tandem/internal/platform/autostart"
)

// serviceLogMax bounds the log, and the earlier part of it in FILE.1.
const serviceLogMax = 10 << 20

// runArguments start the node under a manager that keeps no log.
func (s *service) runArguments(program string) []string {
	return []string{program, "service", "run", s.log, "--config", s.config}
}

func (a *app) serviceRunCommand() *cobra.Command {
	return &cobra.Command{Use: "run LOG", Short: "Be the service's process under launchd or Windows", Hidden: true, Args: exactArgs(1, 1, "the log file"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return autostart.Run(cmd.Context(), func(ctx context.Context) error { return a.serveLogged(ctx, args[0]) })
		}}
}

func (a *app) serveLogged(ctx context.Context, file string) error {
	// The file stays open for the report of a crash.
	out := &boundedLog{name: file, limit: serviceLogMax, opened: func(f *os.File) { _ = debug.SetCrashOutput(f, debug.CrashOptions{}) }}
	if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), out.open()); err != nil {
		return err
	}
	log.SetOutput(out) // llama.cpp's messages
	a.env.In, a.env.Out, a.env.Err, a.log = nil, out, out, out
	err := a.serve(ctx)
	if err != nil {
		fmt.Fprintln(out, indentFaults(err))
	}
	if errors.As(err, new(usageError)) {
		return nil // these managers restart after every failure, which does not mend a setting
	}
	return err
}

// boundedLog is a private file that becomes NAME.1 when it is full.
type boundedLog struct {
	name   string
	limit  int64
	opened func(*os.File)

	mu   sync.Mutex
	file *os.File
	size int64
}

func (l *boundedLog) open() error {
	f, err := platform.OpenFile(l.name, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	l.file.Close() // nil at first
	l.file, l.size = f, 0
	if info, err := os.Stat(l.name); err == nil {
		l.size = info.Size()
	}
	l.opened(f)
	return nil
}

func (l *boundedLog) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.size > 0 && l.size+int64(len(p)) > l.limit {
		if err := os.Rename(l.name, l.name+".1"); err != nil && !errors.Is(err, os.ErrNotExist) {
			// On Windows a reader can prevent the renaming, but not this.
			if err := os.Truncate(l.name, 0); err != nil {
				return 0, err
			}
		}
		if err := l.open(); err != nil {
			return 0, err
		}
	}
	n, err := l.file.Write(p)
	l.size += int64(n)
	return n, err
}
