package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tandem/node"
	"tandem/node/engine/enginetest"
	"tandem/node/nodetest"
)

func TestBugReportHasAllNodesAndNothingPrivate(t *testing.T) {
	const key, private = "the-owners-own-key", "my-private-words"
	nodes := nodetest.StartCluster(t, 2, enginetest.Options{}, func(_ int, c *node.Config) { c.APIKeys = []string{"owner=" + key} })
	for _, n := range nodes {
		for _, body := range []string{
			`{"max_tokens": 4, "messages": [{"role": "user", "content": "` + private + `"}]}`,
			`{"messages": [{"role": "` + private + `", "content": "` + private + `"}]}`,
			`{"grammar": "root ::= ` + private + `", "messages": [{"role": "user", "content": "` + private + `"}]}`,
		} {
			n.PostAs(key, "/v1/chat/completions", body)
		}
	}
	home, ask := t.TempDir(), []string{"--listen", nodes[0].URL, "--api-key", key}
	file := filepath.Join(home, "report.txt")
	if status, output := runInHome(home, append(ask, "bugreport", file)...); status != 0 || !strings.Contains(output, "about n1, n2") {
		t.Fatalf("status %d: %s", status, output)
	}
	report, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	_, second, _ := strings.Cut(string(report), "=== n2: status")
	for _, want := range []string{"=== n2: settings", `"completion_tokens":4`, "msg=request_finished"} {
		if !strings.Contains(second, want) {
			t.Errorf("the part about n2 lacks %s", want)
		}
	}
	for _, secret := range []string{key, private, "the secret of the tests", "not available"} {
		if strings.Contains(string(report), secret) {
			t.Errorf("the report has %q", secret)
		}
	}
	if status, output := runInHome(home, append(ask, "logs", "n2", "-n", "500")...); status != 0 || !strings.Contains(output, "name=n2") {
		t.Errorf("the log of n2: %s", output)
	}
	nodes[0].Close()
	if status, output := runInHome(home, append(ask, "logs", "--data-dir", filepath.Join(nodes[0].Dir, "data"))...); status != 0 || !strings.Contains(output, "msg=stopping") {
		t.Errorf("the log of a stopped node: %s", output)
	}
}
