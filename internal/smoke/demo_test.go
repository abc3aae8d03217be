package smoke

import (
	"bufio"
	"net"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"tandem/internal/need"
)

// TestDemo plays all scenes, carries out the demo's advice, and presses Ctrl-C. The demo bounds its
// own waits.
func TestDemo(t *testing.T) {
	need.Long(t)
	program, home := binary(t), t.TempDir()
	command := func(args ...string) *exec.Cmd {
		cmd := exec.CommandContext(t.Context(), program, args...)
		cmd.Env = []string{"HOME=" + home, "TMPDIR=" + home, "LD_LIBRARY_PATH=" + os.Getenv("LD_LIBRARY_PATH"),
			"NODE_DISAGG=never"} // the user's settings must not reach the demo's nodes
		cmd.Stderr = t.Output()
		return cmd
	}
	cmd := command("demo")
	out, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())
	var shown string
	for lines := bufio.NewScanner(out); !strings.Contains(shown, "Ctrl-C") && lines.Scan(); {
		shown += lines.Text() + "\n"
	}
	t.Log(shown)
	advice := regexp.MustCompile(`--listen\s+(http://(\S+))`).FindStringSubmatch(shown)
	if advice == nil {
		t.Fatalf("the demo ended early: %v", cmd.Wait())
	}
	if first, _, _ := strings.Cut(shown, "\n"); !strings.Contains(first, advice[1]) {
		t.Errorf("the first line lacks the address: %s", first)
	}
	for _, name := range []string{"status", "trace"} {
		if text, err := command(name, "--listen", advice[1]).Output(); err != nil || !strings.Contains(string(text), "attic") {
			t.Errorf("%s: %v\n%s", name, err, text)
		}
	}

	must(t, cmd.Process.Signal(os.Interrupt))
	must(t, cmd.Wait())
	if left, err := os.ReadDir(home); err != nil || len(left) > 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
	if conn, err := net.Dial("tcp", advice[2]); err == nil {
		conn.Close()
		t.Error("a node still listens")
	}
}
