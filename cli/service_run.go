package cli

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"runtime/debug"

	"github.com/spf13/cobra"

	"tandem/internal/logfile"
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
	out := &logfile.File{Name: file, Limit: serviceLogMax, Opened: func(f *os.File) { _ = debug.SetCrashOutput(f, debug.CrashOptions{}) }}
	if err := out.Open(); err != nil {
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
