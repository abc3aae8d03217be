package cli

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"

	"tandem/node"
	"tandem/scheduler/sim"
)

func TestStatusLeadsWithTheHistory(t *testing.T) {
	n := startKVNode(t)
	n.answers["/admin/status"] = `{"node":{"name":"desk"}}`
	n.answers["/admin/usage"] = `{"period":"week","summary":["desk served all."],"total":{"prompt_tokens":1200,"asleep_seconds":7200},
		"nodes":[{"name":"desk","requests":3,"prompt_tokens":1200,"decode_tokens_per_second":15,"mean_ttft_seconds":0.25,"saved":{"cache_seconds":75}},{"name":"attic","asleep_seconds":7200}],
		"advice":["attic served no tokens: it does not have the most used model. ` + "`tandem pull --all m`" + ` copies it there."]}`
	want := `desk served all.

NODE   REQUESTS  TOKENS  PREFILL/S  DECODE/S  TTFT    CACHE SAVED  ASLEEP
desk   3         1,200   -          15.0      250 ms  1 min 15 s   -
attic  0         0       -          -         -       -            2 h 0 min

attic served no tokens: it does not have the most used model.
  ` + "`tandem pull --all m`" + ` copies it there.

desk (`
	if _, out, errs, _ := n.run(t, "status"); !strings.HasPrefix(out, want) {
		t.Errorf("got:\n%s%s\nwant:\n%s", out, errs, want)
	}
}

func TestStatusOfANodeWithoutHistory(t *testing.T) {
	mux := http.NewServeMux()
	mux.HandleFunc("/admin/status", func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte("{}")) })
	older := httptest.NewServer(mux)
	defer older.Close()
	code, out, errs := run(t, []string{"NODE_LISTEN=" + older.Listener.Addr().String()}, "status")
	if code != 0 || !strings.HasPrefix(out, "This node runs an older version, which keeps no history") {
		t.Errorf("%d: %s%s", code, out, errs)
	}
}

func TestAHitInASlotIsCountedAndReplayed(t *testing.T) {
	n, env := startNode(t, nil)
	if code, _, errs := run(t, env, "sim", "--history", "day"); code != 1 || !strings.Contains(errs, "no generation request in the last day") {
		t.Errorf("an empty history: %d %s", code, errs)
	}
	shared := strings.Repeat("a long beginning, ", 40)
	say(t, n, "", shared+"and an end")
	say(t, n, "", shared+"and another one")
	n.Until("both requests are recorded", func(node.Status) bool {
		_, out, _ := run(t, env, "status", "--by", "model")
		return regexp.MustCompile(`(?m)^tiny\S* +2 `).MatchString(out)
	})
	for _, args := range [][]string{{"top"}, {"kv", "ls"}} {
		if _, out, errs := run(t, env, args...); !regexp.MustCompile(`the cache saved 7\d\d tokens`).MatchString(out) {
			t.Errorf("%s: %s%s", args, out, errs)
		}
	}
	var replay struct{ Results []sim.Result }
	_, out, errs := run(t, env, "sim", "--history", "hour", "--nodes", "1xcpu", "--json")
	if err := json.Unmarshal([]byte(out), &replay); err != nil || replay.Results[0].Requests != 2 {
		t.Errorf("%v: %s%s", err, out, errs)
	}
	for _, args := range [][]string{{"status", "--period", "year"}, {"status", "--by", "room"}, {"sim", "--history", "year"}, {"sim", "--history", "day", "--load", "chat"}} {
		if code, _, errs := run(t, env, args...); code != 2 {
			t.Errorf("%s: %d %s", args, code, errs)
		}
	}
}

func TestWrappingKeepsANumberWithItsUnit(t *testing.T) {
	start := strings.Repeat("x", usageWidth-len(" 4.0"))
	var out strings.Builder
	printWrapped(&out, []string{start + " 4.0 s.", start + " node2"})
	if want := start + "\n  4.0 s.\n" + start + "\n  node2\n"; out.String() != want {
		t.Errorf("got\n%swant\n%s", &out, want)
	}
}
