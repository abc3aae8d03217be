package cli

import (
	"log/slog"
	"math/rand/v2"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"tandem/internal/progress"
)

// testScreen returns a logger that writes to a calm screen, its lasting lines, and its last row.
func testScreen(level slog.Level) (log *slog.Logger, lines *strings.Builder, lastRow func() string) {
	var row strings.Builder
	lines = &strings.Builder{}
	s := newCalmScreenOn(progress.NewFixed(&row, 80), safeWriter{lines}, 80, level)
	s.self, s.address = "self", "http://desk:9494"
	return slog.New(slog.NewJSONHandler(s, nil)), lines, func() string {
		return strings.TrimSuffix(row.String()[strings.LastIndex(row.String(), "\r")+1:], lineRest)
	}
}

func TestEachWarningIsSaidOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log, lines, _ := testScreen(slog.LevelInfo)
		for i := range 100 {
			log.Info("pulling", "bytes", i)
			log.Warn("buffers are small", "granted", i, "remedy", "raise them")
			log.Error("model_failed", "model", []string{"m1", "m2"}[i%2], "error", "\x1b[2Jno memory after "+time.Now().Format("04")+" tries")
			time.Sleep(time.Minute)
		}
		time.Sleep(warningQuiet)
		log.Warn("buffers are small")
		want := "warning buffers are small\n              raise them\n" +
			"error   m1 could not be loaded: [2Jno memory after 00 tries\n" +
			"error   m2 could not be loaded: [2Jno memory after 01 tries\n" +
			"warning buffers are small\n"
		if got := regexp.MustCompile(`(?m)^\d\d:\d\d `).ReplaceAllString(lines.String(), ""); got != want {
			t.Errorf("got:\n%swant:\n%s", got, want)
		}
	})
}

func TestLastRowFollowsTheNode(t *testing.T) {
	log, lines, lastRow := testScreen(slog.LevelError)
	log.Warn("waiting to join 192.168.1.10:9495: connection refused")
	if want := "http://desk:9494 | waiting to join | Ctrl-C stops"; lastRow() != want {
		t.Errorf("%q, want %q", lastRow(), want)
	}
	for _, state := range []string{"alive", "alive", "sleeping", "alive", "failed", "alive"} {
		log.Info("member_changed", "id", "self", "name", "desk", "state", state)
		log.Info("member_changed", "id", "other", "name", "attic", "state", state)
	}
	log.Info("request_finished")
	if want := "http://desk:9494 | 2 machines, 1 request | Ctrl-C stops"; lastRow() != want {
		t.Errorf("%q, want %q", lastRow(), want)
	}
	log.Info("ready", "ready", false)
	if !strings.Contains(lastRow(), "not ready") {
		t.Errorf("%q", lastRow())
	}
	if !regexp.MustCompile(`^\S+ joined  attic\n\S+ unreachable attic\n\S+ joined  attic\n$`).MatchString(lines.String()) {
		t.Errorf("%q", lines.String())
	}
}

func TestDownloadsForTheDefaultModelAreSaid(t *testing.T) {
	log, lines, _ := testScreen(slog.LevelWarn)
	log.Info("copying the cluster's default model; --replica-disk 0 prevents that", "model", "coder")
	if !strings.HasSuffix(lines.String(), "default copying coder\n") {
		t.Errorf("%q", lines.String())
	}
}

func TestANewRoleIsSaid(t *testing.T) {
	log, lines, _ := testScreen(slog.LevelWarn)
	log.Info("role_draining", "from", "hybrid", "to", "decode")
	log.Info("role_taken", "from", "hybrid", "to", "decode", "reason", "assigned by the plan")
	if !regexp.MustCompile(`^\S+ role    decode: .*writes answers \(assigned by the plan\)\n$`).MatchString(lines.String()) {
		t.Errorf("%q", lines.String())
	}
}

func FuzzCalmScreen(f *testing.F) {
	f.Add(`{"level":"ERROR","msg":"member_changed","id":1,"state":"alive","name":"\u001b[2J","stack":"a\n\u009b"}`)
	f.Add("null")
	f.Add("a line of llama.cpp\x1b\n")
	f.Fuzz(func(t *testing.T, line string) {
		var lines strings.Builder
		s := newCalmScreenOn(nil, safeWriter{&lines}, 80, slog.LevelWarn)
		if _, err := s.Write([]byte(line)); err != nil || controlsTerminal(lines.String()) {
			t.Errorf("%q, %v", lines.String(), err)
		}
	})
}

func TestHangingKeepsWordsWithinTheWidth(t *testing.T) {
	for seed := range uint64(300) {
		r := rand.New(rand.NewPCG(seed, 0))
		var text string
		for range 1 + r.IntN(40) {
			text += strings.Repeat("é", 1+r.IntN(20)) + strings.Repeat(" ", 1+r.IntN(3))
		}
		width := 30 + r.IntN(60)
		wrapped := hanging("label   ", text, width)
		if strings.Join(strings.Fields(wrapped)[1:], " ") != strings.Join(strings.Fields(text), " ") {
			t.Fatalf("seed %d: words changed: %q", seed, wrapped)
		}
		for line := range strings.Lines(wrapped) {
			if row := []rune(strings.TrimSuffix(line, "\n")); len(row) > width || len(row) < 9 || row[7] != ' ' || row[8] == ' ' {
				t.Fatalf("seed %d, width %d: %q", seed, width, line)
			}
		}
	}
}

func TestEventsAreSentences(t *testing.T) {
	const gone = "node 87f4ccaf: node 87f4ccaf at 10.0.0.2:9496 (quic) is gone: it was silent for 3.5s"
	for want, r := range map[string]logRecord{
		"desk took over a request from attic: it was silent for 3.5s": {"msg": "request_moved", "from": "attic", "to": "desk", "reason": gone},
		"": {"msg": "request_refused", "node": "attic", "reason": gone},
		"attic did not take a request: it is full":                                 {"msg": "request_refused", "node": "attic", "reason": "node 87f4ccaf: it is full"},
		"refused a call to /$key from 10.0.0.7, because the key laptop is revoked": {"msg": "admin_called", "route": "/$key", "from": "10.0.0.7", "key": "laptop", "status": 401.0},
		"cannot save (file a): disk full":                                          {"msg": "cannot save", "file": "a", "error": "disk full"},
	} {
		if got := warningText(r); got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}
}

func TestAMachineThatStartsFirstWaitsCalmly(t *testing.T) {
	log, lines, _ := testScreen(slog.LevelWarn)
	log.Warn("leader_changed", "reason", "no quorum: 0 of 1 voters, missing desk; serving continues. If they are permanently lost, `tandem cluster recover` helps")
	log.Warn("leader_changed", "reason", "no leader at the moment: 1 of 1 voters are reachable and an election is in progress")
	log.Info("leader_changed", "quorum", true)
	log.Info("leader_changed", "quorum", true)
	if !regexp.MustCompile(`^\S+ waiting for desk; meanwhile chats work[\w\s,]+\n\S+ ok +all is well[\w :]+\n$`).MatchString(lines.String()) {
		t.Errorf("%q", lines.String())
	}
	log.Warn("leader_changed", "reason", "no quorum: 0 of 1 voters, because desk lost the Raft state; run `tandem cluster recover`")
	if !strings.Contains(lines.String(), "cluster recover") {
		t.Errorf("a lasting fault is hidden: %q", lines.String())
	}
}
