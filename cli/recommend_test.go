package cli

import (
	"encoding/json"
	"regexp"
	"strings"
	"testing"

	"tandem/node"
	"tandem/node/engine/enginetest"
	"tandem/node/nodetest"
)

func TestRecommend(t *testing.T) {
	_, running := startNode(t, func(c *node.Config) { c.Name, c.HostMemory = "attic", func() int64 { return 30 << 30 } })
	for _, tt := range []struct {
		env  []string
		args []string
		says string
	}{
		{nil, []string{"--memory", "24GiB"}, "n1 (GPU)"},
		{[]string{"NODE_NAME=laptop"}, nil, "laptop ("},
		{running, nil, "attic (CPU)"},
	} {
		args := append([]string{"recommend"}, tt.args...)
		code, out, errs := run(t, tt.env, args...)
		if code != 0 || !strings.Contains(out, tt.says) || !strings.Contains(out, "tandem pull hf.co/") {
			t.Errorf("%v: status %d, %q, %q", args, code, out, errs)
		}
		if !regexp.MustCompile(` - +- +` + regexp.QuoteMeta(tt.says)).MatchString(out) {
			t.Errorf("%v prints speeds that nobody has measured: %s", args, out)
		}
		var r node.Recommendations
		_, out, _ = run(t, tt.env, append(args, "--json")...)
		if err := json.Unmarshal([]byte(out), &r); err != nil || len(r.Models) == 0 || r.Models[0].DownloadBytes == 0 || r.Models[0].Uses[0] != "chat" {
			t.Errorf("%v --json: %v, %s", args, err, out)
		}
	}
	if code, _, errs := run(t, nil, "recommend", "--memory", "24"); code != 2 || !strings.Contains(errs, `--memory: "24"`) {
		t.Errorf("without a unit: status %d, %q", code, errs)
	}
}

func TestRecommendCountsPeers(t *testing.T) {
	nodes := nodetest.StartCluster(t, 2, enginetest.Options{}, func(i int, c *node.Config) {
		c.HostMemory = func() int64 { return []int64{1 << 30, 30 << 30}[i] }
	})
	var r node.Recommendations
	_, out, errs := run(t, []string{"NODE_LISTEN=" + nodes[0].Addr()}, "recommend", "--json")
	if err := json.Unmarshal([]byte(out), &r); err != nil || len(r.Models) == 0 || r.Models[0].Uses[0] != "chat" || r.Models[0].PullOn != nodes[1].ID() {
		t.Errorf("only the second node has the memory for a chat model: %v, %s%s", err, out, errs)
	}
}
