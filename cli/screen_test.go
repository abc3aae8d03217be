package cli

import (
	"encoding/json"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"tandem/node"
)

func oneLine(text string) string { return strings.Join(strings.Fields(text), " ") }

func checkScreen(t *testing.T, text string, wanted ...string) {
	t.Helper()
	t.Log("\n" + text)
	for line := range strings.Lines(text) {
		if utf8.RuneCountInString(strings.TrimSpace(line)) > 80 {
			t.Errorf("too long: %q", line)
		}
	}
	for _, want := range wanted {
		if !strings.Contains(oneLine(text), want) {
			t.Errorf("%q is missing", want)
		}
	}
}

func troubledStatus(t *testing.T) (s node.Status) {
	err := json.Unmarshal([]byte(`{"node":{"id":"1","name":"desk","ready":true,"version":"2"},
		"warnings":[{"message":"a GPU failed its self-test"}],"getting":[{"name":"new"}],"away":[{"model":"poet","node":"nas"}],
		"engine":{"crashes":1,"last_crash":{"model":"m","cause":"hang"},"builds":[{"name":"b1","off":{"vision":"no library"}}]},
		"models":[{"name":"hf.co/unsloth/Qwen3.6-35B-A3B-MTP-GGUF:UD-Q4_K_M","slots":4,"kv_cells":131072,"memory_bytes":21474836480}],
		"cluster":{"reason":"no majority","problems":["the clocks differ"],"members":[
			{"id":"1","name":"desk","state":"ready","role":"decode","memory":{"gpu_bytes":51539607552},
			 "gpus":[{"name":"NVIDIA GeForce RTX 3090"},{"name":"NVIDIA GeForce RTX 3090"}],"memory_changes":[{"name":"recipes","reason":"idle"}]},
			{"id":"2","name":"attic","state":"ready","role":"prefill","version":"1","detail":"stays awake: a pin","gossip":"127.0.0.2:7000"},
			{"id":"3","name":"nas","state":"failed","role":"hybrid"}]}}`), &s)
	if err != nil {
		t.Fatal(err)
	}
	s.Cluster.Members[0].Changes[0].Time = time.Now().Add(-time.Hour)
	return s
}

func TestEveryFormOfStatusHasAllFindings(t *testing.T) {
	s := troubledStatus(t)
	wanted := append(findings(s), "prefill", "2 × RTX 3090")
	if len(wanted) != 12 {
		t.Errorf("want ten findings: %q", wanted)
	}
	short, full, top := &screenBuffer{width: 80}, &screenBuffer{width: 80}, &screenBuffer{width: 80}
	v := &topView{status: s}
	v.recent.Requests = []*node.RequestTimeline{{Model: s.Models[0].Name, Node: "living-room", Began: time.Now(), PromptTokens: 32000, CompletionTokens: 900, Seconds: 44, TTFTSeconds: 12}}
	for _, err := range []error{printBrief(short, s, node.UsageReport{}, 80), printStatus(full, s), v.print(top)} {
		if err != nil {
			t.Fatal(err)
		}
	}
	checkScreen(t, short.String(), append(wanted, "nas unreachable", "Getting new.")...)
	checkScreen(t, full.String(), wanted...)
	checkScreen(t, top.String(), append(wanted, "20 GiB", "living-room")...)
}

func TestTopSaysThatANodeIsDraining(t *testing.T) {
	v := &topView{status: troubledStatus(t)}
	v.status.Cluster.Members[0].State = "draining"
	var out strings.Builder
	if err := v.print(&out); err != nil {
		t.Fatal(err)
	}
	if head, _, _ := strings.Cut(out.String(), "\n"); !strings.Contains(head, "draining") {
		t.Error(head)
	}
}

func TestDoctorKnowsMembersAndWraps(t *testing.T) {
	s := troubledStatus(t)
	for typed, want := range map[string]string{"attic": "127.0.0.2:7000", "desk": "", "nas": "nas", "host:1": "host:1"} {
		if got := peerNamed(s, typed); got != want {
			t.Errorf("%s: got %q, want %q", typed, got, want)
		}
	}
	screen := &screenBuffer{width: 80}
	found := oneLine(strings.Repeat("something ", 20))
	if err := printCheck(screen, node.Check{State: node.CheckWrong, Name: "link", Found: found}); err != nil {
		t.Fatal(err)
	}
	checkScreen(t, screen.String(), found)
}

func TestAnswersWrapBetweenWords(t *testing.T) {
	const code = "```\n  keep this line whole\n```\n"
	text := []rune("one two three four\n" + code + "unbreakablylong word again")
	for size := 1; size < len(text); size++ {
		var out strings.Builder
		w := wordWrapper{out: &out, width: 10}
		for i := 0; i < len(text); i += size {
			w.write(string(text[i:min(i+size, len(text))]))
		}
		w.flush()
		if out.String() != "one two\nthree four\n"+code+"unbreakablylong word\nagain" {
			t.Fatalf("in pieces of %d: %q", size, out.String())
		}
	}
}

func TestSuggestionsWork(t *testing.T) {
	_, env := startNode(t, nil)
	suggested := func(args ...string) []string {
		_, _, errs := run(t, env, args...)
		match := regexp.MustCompile("did you mean (?:`tandem )?([^`?]+)").FindStringSubmatch(errs)
		if match == nil {
			t.Fatalf("%q: %s", args, errs)
		}
		return strings.Fields(match[1])
	}
	for _, command := range []string{"show", "stop"} {
		if code, _, errs := run(t, env, command, suggested(command, "tinny")[0]); code != 0 {
			t.Error(errs)
		}
	}
	if _, out, _ := run(t, env, append(suggested("pin", "tiny"), "--help")...); !strings.Contains(out, "tandem models pin") {
		t.Error(out)
	}
	missing := filepath.Join(t.TempDir(), "missing.gguf")
	if code, _, errs := run(t, env, "pull", missing); code != 1 || !strings.Contains(errs, missing) {
		t.Errorf("%d %s", code, errs)
	}
}
