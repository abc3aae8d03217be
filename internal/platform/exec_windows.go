package platform

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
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
		line, err := batchLine(path, args)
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

// batchLine quotes arguments so that they pass cmd.exe, a script's %* and a program's parser
// unchanged. cmd.exe also counts escaped quotes, so the two disagree on what is quoted: white
// space needs the program's quotation, and an operator that of cmd.exe. An empty substring of
// %cd% keeps a percent sign from beginning a variable.
func batchLine(script string, args []string) (string, error) {
	line, forCmd, forProgram := `"`+script+`"`, false, false
	quote := func(escape string) {
		line += strings.Repeat(`\`, len(line)-len(strings.TrimRight(line, `\`))) + escape + `"`
		forCmd, forProgram = !forCmd, forProgram != (escape == "")
	}
	for _, arg := range args {
		if strings.ContainsAny(arg, "\r\n") {
			return "", fmt.Errorf("%q: %s is a batch file, whose arguments cannot contain a line break", arg, script)
		}
		if line += " "; arg == "" {
			line += `""`
		}
		for _, r := range arg {
			if r == '"' {
				quote(`\`)
				continue
			}
			if strings.ContainsRune(" \t", r) && !forProgram || strings.ContainsRune("&|<>^()", r) && !forCmd {
				quote("")
			}
			line += string(r)
		}
		if forProgram {
			quote("")
		}
	}
	return strings.ReplaceAll(line, "%", "%%cd:~,%"), nil
}

// Terminate asks a process to end. Windows has no such request, and kills it.
func Terminate(p *os.Process) error { return p.Kill() }

// Inheritable fails on this system.
func Inheritable(*os.File) (int, error) { return 0, errors.ErrUnsupported }
