package platform

import (
	"encoding/json"
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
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
	if line, err := batchLine([]string{"a.cmd", "%PATH%"}); line != `"a.cmd" "%%cd:~,%PATH%%cd:~,%"` {
		t.Errorf("%s: %v", line, err)
	}
	if _, err := batchLine([]string{"a.cmd", "one\ntwo"}); err == nil {
		t.Error("a line break would end the command")
	}
}
