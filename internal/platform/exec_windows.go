package platform

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"

	"golang.org/x/sys/windows"
)

// Shell returns a command that the system's shell interprets.
func Shell(ctx context.Context, command string) *exec.Cmd {
	dir, _ := windows.GetSystemDirectory() // otherwise the PATH is searched
	cmd := exec.CommandContext(ctx, filepath.Join(dir, "cmd.exe"))
	cmd.SysProcAttr = &syscall.SysProcAttr{CmdLine: `cmd.exe /d /e:on /v:off /s /c "` + command + `"`}
	return cmd
}

// Exec gives a program this process's terminal, signals and exit status. It returns only if
// the program cannot start.
func Exec(path string, args, environ []string) error {
	cmd := exec.Command(path, args...)
	if ext := strings.ToLower(filepath.Ext(path)); ext == ".cmd" || ext == ".bat" { // npm installs such scripts
		line, err := batchLine(append([]string{path}, args...))
		if err != nil {
			return err
		}
		cmd = Shell(context.Background(), line)
	}
	cmd.Env, cmd.Stdin, cmd.Stdout, cmd.Stderr = environ, os.Stdin, os.Stdout, os.Stderr
	signal.Notify(make(chan os.Signal, 1), os.Interrupt) // the console sends Ctrl-C to both
	err := cmd.Run()
	if _, exited := errors.AsType[*exec.ExitError](err); err == nil || exited {
		os.Exit(cmd.ProcessState.ExitCode())
	}
	return err
}

var backslashesAtQuote = regexp.MustCompile(`(\\+)("|$)`)

// batchLine quotes words so that they pass cmd.exe, a script's %* and the C runtime unchanged.
// A doubled quote keeps cmd.exe inside the quotation, and an empty substring of %cd% after a
// percent sign keeps it from expanding a variable.
func batchLine(words []string) (string, error) {
	quoted := make([]string, len(words))
	for i, word := range words {
		if strings.ContainsAny(word, "\r\n") {
			return "", fmt.Errorf("%q: %s is a batch file, whose arguments cannot contain a line break", word, words[0])
		}
		word = backslashesAtQuote.ReplaceAllString(word, "$1$1$2")
		quoted[i] = `"` + strings.NewReplacer(`"`, `""`, "%", "%%cd:~,%").Replace(word) + `"`
	}
	return strings.Join(quoted, " "), nil
}

// Terminate asks a process to end. Windows has no such request, and kills it.
func Terminate(p *os.Process) error { return p.Kill() }
