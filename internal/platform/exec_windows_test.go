package platform

import (
	"encoding/json"
	"flag"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/windows"
)

// The test binary plays both the launcher and the program behind a script like npm's.
func TestExecPassesArgumentsThroughAScript(t *testing.T) {
	const name, role = "-test.run=^TestExecPassesArgumentsThroughAScript$", "TANDEM_TEST_ROLE"
	args := []string{`--settings={"a": ["b c"], "url": "http://h/?x&y"}`, "a|b>c^", `C:\my dir\`, ""}
	switch os.Getenv(role) {
	case "launcher":
		t.Fatal(Exec(flag.Arg(0), args, append(os.Environ(), role+"=program")))
	case "program":
		json.NewEncoder(os.Stdout).Encode(flag.Args())
		os.Exit(7)
	}
	script := filepath.Join(t.TempDir(), "my agent.cmd")
	if err := os.WriteFile(script, []byte("@\"%TANDEM_TEST_BINARY%\" \""+name+"\" -- %*\r\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	self, _ := os.Executable()
	cmd := exec.Command(self, name, script)
	cmd.Env = append(os.Environ(), role+"=launcher", "TANDEM_TEST_BINARY="+self)
	out, err := cmd.Output()
	var got []string
	if json.Unmarshal(out, &got) != nil || !slices.Equal(got, args) || cmd.ProcessState.ExitCode() != 7 {
		t.Errorf("%v: %s", err, out)
	}
}

func TestBatchLine(t *testing.T) {
	if line, err := batchLine("a.cmd", []string{"%PATH%"}); line != `"a.cmd" %%cd:~,%PATH%%cd:~,%` {
		t.Errorf("%s: %v", line, err)
	}
	if _, err := batchLine("a.cmd", []string{"one\ntwo"}); err == nil {
		t.Error("a line break would end the command")
	}
	const letters = `a "\&|)`
	rng := rand.New(rand.NewPCG(1, 2))
	for range 2000 {
		args := make([]string, 3)
		for range 12 {
			args[rng.IntN(len(args))] += string(letters[rng.IntN(len(letters))])
		}
		line, _ := batchLine("a.cmd", args)
		if got, err := windows.DecomposeCommandLine(line); err != nil || !slices.Equal(got[1:], args) {
			t.Fatalf("%q became %s, which is %q", args, line, got)
		}
		for i, part := range strings.Split(line, `"`) {
			if i%2 == 0 && strings.ContainsAny(part, "&|)") {
				t.Fatalf("cmd.exe sees an operator in %s", line)
			}
		}
	}
}
