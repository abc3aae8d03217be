package cli

import (
	"strings"
	"testing"
)

func TestAliasCommands(t *testing.T) {
	n := startKVNode(t)
	const coder = `"name":"coder","models":["big","small"],"wait_seconds":1.5,"current":"small","reason":"big: pc: paused"`
	n.answers["/admin/models/alias"] = `{` + coder + `,"aliases":[{` + coder + `}]}`
	n.answers["/admin/models/unalias"] = `{"deleted":"coder"}`
	const table = "coder big, small 1.5 s small coder skips big: pc: paused"
	for command, want := range map[string]struct{ asked, says string }{
		"models alias coder big small --wait 1500ms": {`POST /admin/models/alias {"models":["big","small"],"name":"coder","wait_seconds":1.5}`, table},
		"models alias":                {"GET /admin/models/alias", table},
		"models unalias coder":        {`POST /admin/models/unalias {"name":"coder"}`, "coder is no longer an alias"},
		"__complete models unalias c": {"GET /admin/models/alias", "coder"},
	} {
		code, out, errs, asked := n.run(t, strings.Fields(command)...)
		if code != 0 || asked != want.asked || !strings.Contains(strings.Join(strings.Fields(out), " "), want.says) {
			t.Errorf("%s: status %d, asked %q, printed %q and %q", command, code, asked, out, errs)
		}
	}
	for _, command := range []string{"models alias coder", "models alias --wait 1s", "models unalias"} {
		if code, _, errs, asked := n.run(t, strings.Fields(command)...); code != 2 || asked != "" {
			t.Errorf("%s: status %d, asked %q, %s", command, code, asked, errs)
		}
	}
}
