package cli

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// runWithThinker runs a command against a model that reasons, and returns "think" of each request.
func runWithThinker(t *testing.T, input string, args ...string) (code int, out, errs, thinks string) {
	t.Helper()
	asked := make(chan string, 10)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var body struct{ Think json.RawMessage }
		if json.NewDecoder(r.Body).Decode(&body) != nil {
			fmt.Fprint(w, `{"data":[{"id":"sage"}]}`)
			return
		}
		asked <- string(body.Think) + ";"
		fmt.Fprint(w, `data: {"choices":[{"delta":{"reasoning_content":"Hmm."}}]}
data: {"choices":[{"delta":{"content":"Hello."}}],"usage":{"prompt_tokens":3,"completion_tokens":2}}
`)
	}))
	defer server.Close()
	var stdout, stderr bytes.Buffer
	code = Run(t.Context(), Env{Args: append([]string{"run"}, args...), In: strings.NewReader(input), Out: &stdout, Err: &stderr,
		Environ: []string{"NODE_DATA_DIR=" + t.TempDir(), "NODE_LISTEN=" + server.Listener.Addr().String()}})
	for len(asked) > 0 {
		thinks += <-asked
	}
	return code, stdout.String(), stderr.String(), thinks
}

func TestAPipeGetsOnlyTheAnswer(t *testing.T) {
	if code, out, errs, _ := runWithThinker(t, "", "sage", "Hi"); code != 0 || out != "Hello.\n" || !strings.Contains(errs, "3 in, 2 out]") {
		t.Errorf("status %d, %q, %q", code, out, errs)
	}
}

func TestReasoningIsSwitchedAsInOllama(t *testing.T) {
	for _, tt := range []struct {
		args, input  string
		code         int
		thinks, says string
	}{
		{"sage Hi", "", 0, ";", ""},
		{"--think sage Hi", "", 0, "true;", ""},
		{"sage --think=false Hi", "", 0, "false;", ""},
		{"sage --think=high Hi", "", 0, `"high";`, ""},
		{"sage --think=much Hi", "", 2, "", "allowed: true, false, low"},
		{"sage", "Hi\n/set nothink\nHi\n/set think\nHi\n/set think low\nHi\n", 0, `;false;true;"low";`, "Reasoning: off."},
		{"sage", "/set think much\nHi\n", 1, "", `"much": allowed: true`},
		{"sage", "/set colour\nHi\n", 1, "", "allowed: think"},
	} {
		code, _, errs, thinks := runWithThinker(t, tt.input, strings.Fields(tt.args)...)
		if code != tt.code || thinks != tt.thinks || !strings.Contains(errs, tt.says) {
			t.Errorf("%+v: status %d, think %s, %q", tt, code, thinks, errs)
		}
	}
}

func TestATerminalShowsReasoningApart(t *testing.T) {
	t.Setenv("NO_COLOR", "")
	screen := &screenBuffer{width: 80}
	v := newResponseView(screen, nil, true)
	v.reasoning("A \x1b[2J")
	v.reasoning("thought.")
	v.answer("Hello.")
	v.end()
	plain := strings.NewReplacer(ansiDim, "", ansiPlain, "").Replace(screen.String())
	if plain != "Thinking...\nA \\u001b[2Jthought.\n...done thinking.\n\nHello.\n" || !strings.HasSuffix(screen.String(), ansiPlain+"Hello.\n") {
		t.Errorf("%q", screen.String())
	}
}
