package cli

import (
	"encoding/json"
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"tandem/node"
)

func TestHelpFitsATerminal(t *testing.T) {
	if rows := strings.Count(overview, "\n"); rows > 22 {
		t.Errorf("the overview has %d rows", rows)
	}
	var all strings.Builder
	root := newRoot(Env{})
	printAllCommands(&all, root, 80)
	pages := []string{overview, all.String()}
	var visit func(c *cobra.Command)
	visit = func(c *cobra.Command) {
		for _, sub := range c.Commands() {
			if sub.IsAvailableCommand() && !strings.Contains(all.String(), "\n  "+pathBelowRoot(sub)+" ") {
				t.Errorf("`help all` lacks %s", sub.CommandPath())
			}
			var page strings.Builder
			printCommandHelp(&page, sub, 80)
			pages = append(pages, page.String())
			if sub.Name() == "serve" {
				for _, f := range node.Flags() {
					if strings.Count(page.String(), "\n  --"+f.Name+" ") != 1 {
						t.Errorf("--%s is not listed once", f.Name)
					}
				}
			}
			visit(sub)
		}
	}
	visit(root)
	for line := range strings.Lines(strings.Join(pages, "")) {
		if isOneURL := len(strings.Fields(line)) == 1 && strings.Contains(line, "://"); len([]rune(line)) > 81 && !isOneURL {
			t.Errorf("too wide: %q", line)
		}
	}
}

func TestHelpNamesWhatExists(t *testing.T) {
	root := newRoot(Env{})
	for _, group := range settingGroups {
		for name := range strings.FieldsSeq(group.names) {
			if root.PersistentFlags().Lookup(name) == nil {
				t.Errorf("no setting %s", name)
			}
		}
	}
	lines := regexp.MustCompile(`(?m)^  tandem.*?(  | \|)`).FindAllString(overview, -1)
	for _, group := range commandGroups {
		for name := range strings.FieldsSeq(group.names) {
			if c, _, _ := root.Find([]string{name}); c == root {
				t.Errorf("no command %s", name)
			}
		}
	}
	for path, list := range examples {
		if c, rest, _ := root.Find(strings.Fields(path)); c == root || len(rest) > 0 {
			t.Errorf("examples for %s, which is no command", path)
		}
		lines = append(lines, list...)
	}
	for _, line := range lines {
		line, _, _ = strings.Cut(line, "#")
		line, _, alternatives := strings.Cut(line, "|")
		c, args, err := newRoot(Env{}).Find(strings.Fields(line)[1:])
		if err == nil {
			err = c.ParseFlags(args)
		}
		if err == nil && !alternatives {
			err = c.ValidateArgs(c.Flags().Args())
		}
		if err != nil {
			t.Errorf("%s: %v", line, err)
		}
	}
}

func TestWhatOllamaUsersType(t *testing.T) {
	n, env := startNode(t, nil)
	askNode(t, n, "")
	for _, tt := range []struct {
		args string
		code int
		says string
	}{
		{"--version", 0, node.VersionLine()},
		{"-v", 0, node.VersionLine()},
		{"list", 0, "tiny"},
		{"models list -q", 0, "tiny"},
		{"keys list --json", 0, ""},
		{"ps", 0, `\ntiny +\S+ +\S+ \w+ +CPU +\d+`},
		{"show tiny", 0, `architecture +llama\n`},
		{"show absent", 1, "was not found"},
		{"stop absent", 1, "was not found"},
		{"stop tiny", 0, "tiny is stopped"},
		{"ps", 0, `^NAME.*\n$`},
		{"status --listen " + n.URL + "/ui/#/chat", 0, "requests: "},
		{"rollback", 2, "did you mean `tandem upgrade back`"},
		{"join ABCDE-FGHJK-MNPQR-STVWX-YZ0123", 2, "`tandem invite CODE`"},
		{"stauts", 2, "did you mean `tandem status`"},
		{"cp a b", 2, "`ollama cp` works"},
		{"help all", 0, "\n  keys create "},
	} {
		code, out, errs := run(t, env, strings.Fields(tt.args)...)
		if code != tt.code || !regexp.MustCompile(tt.says).MatchString(out+errs) {
			t.Errorf("%s: status %d, %q, %q", tt.args, code, out, errs)
		}
	}
}

func TestCommandsTakeANodesName(t *testing.T) {
	n := startKVNode(t)
	const members = `"cluster":{"members":[{"id":"a1","name":"desk"},{"id":"b2","name":"attic","state":"paused"},{"id":"c3","name":"shed","state":"sleeping"},{"id":"d4","name":"pi"},{"id":"e5","name":"pi"}]}}`
	n.answers["/admin/status"], n.answers["/admin/nodes/a1/admin/status"] = `{"node":{"id":"a1"},`+members, `{"node":{"id":"a1"},`+members
	n.answers["/admin/nodes/b2/admin/status"] = `{"node":{"id":"b2"},` + members
	for _, prefix := range []string{"", "/admin/nodes/a1", "/admin/nodes/b2"} {
		n.answers[prefix+pausePath], n.answers[prefix+"/admin/cluster/drain"] = `{"detail":"for now"}`, `{"running":1}`
	}
	for _, tt := range []struct {
		args        string
		code        int
		says, asked string
	}{
		{"pause 2h", 0, "the node is paused for now; `tandem resume` ends", `POST /admin/cluster/pause {"seconds":7200}`},
		{"pause attic", 0, "attic is paused for now; `tandem resume attic` ends", `POST /admin/nodes/b2/admin/cluster/pause {"seconds":0}`},
		{"pause Attic 90m", 0, "attic is paused", `b2/admin/cluster/pause {"seconds":5400}`},
		{"pause 90", 2, "TIME", ""},
		{"pause 2d", 2, "TIME", ""},
		{"pause attic soon", 2, "TIME", ""},
		{"pause cellar", 2, "allowed: desk, attic", ""},
		{"pause pi", 2, "give an id", ""},
		{"pause shed", 1, "sleeping", ""},
		{"resume", 0, "the node is not paused\n", `POST /admin/cluster/pause {"on":false}`},
		{"resume attic", 0, "attic has resumed", `b2/admin/cluster/pause {"on":false}`},
		{"resume desk", 0, "desk was not paused", ""},
		{"drain attic --wait 1m", 0, "attic is draining; 0 requests", `b2/admin/cluster/drain {"on":true}; GET /admin/nodes/b2/admin/status`},
		{"drain attic --undo", 0, "attic accepts", `b2/admin/cluster/drain {"on":false}`},
	} {
		code, out, errs, asked := n.run(t, strings.Fields(tt.args)...)
		changedDespiteError := code != 0 && strings.Contains(asked, "POST")
		if code != tt.code || !strings.Contains(out+errs, tt.says) || !strings.Contains(asked, tt.asked) || changedDespiteError {
			t.Errorf("%s: status %d, %q, %q; asked %s", tt.args, code, out, errs, asked)
		}
	}
}

func TestDoctorLearnsWhereTheNodeListens(t *testing.T) {
	for _, tt := range []struct{ advertised, asked, want string }{
		{"http://192.168.1.10:9494", "127.0.0.1:9494", "0.0.0.0:9494"},
		{"http://192.168.1.10:9494", "192.168.1.10:9494", "192.168.1.10:9494"},
		{"http://127.0.0.1:9494", "127.0.0.1:9494", "127.0.0.1:9494"},
		{"127.0.0.1:9494", "127.0.0.1:9494", "127.0.0.1:9494"},
	} {
		var s node.Status
		err := json.Unmarshal([]byte(`{"node":{"id":"a"},"cluster":{"members":[{"id":"a","addr":"`+tt.advertised+`"}]}}`), &s)
		if got := listenAddressOf(s, tt.asked); err != nil || got != tt.want {
			t.Errorf("%+v: %s, %v", tt, got, err)
		}
	}
}
