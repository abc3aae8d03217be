package cli

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"
)

func controlsTerminal(text string) bool {
	// Without its tab, "\xdf\t\xb7" would be valid.
	printed := strings.NewReplacer("\r\n", "", "\n", "", "\t", "").Replace(text)
	return !utf8.ValidString(text) || strings.ContainsFunc(printed, unicode.IsControl)
}

func TestForeignTextDoesNotControlTheTerminal(t *testing.T) {
	const text = `MARK\u001b[2J\u009b2J\u0007\rx`
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/v1/chat/completions":
			fmt.Fprintf(w, `data: {"choices":[{"delta":{"content":"%s"}}]}`+"\n", text)
		case "/api/pull":
			fmt.Fprintf(w, `{"status":"%s"}`+"\n"+`{"error":"%[1]s"}`, text)
		case "/admin/keys":
			http.Error(w, `{"error":"`+text+`"}`, http.StatusBadGateway)
		default:
			fmt.Fprintf(w, `{"data":[{"id":"%s"}],"models":[{"name":"%[1]s"}],"node":{"name":"%[1]s"},"cluster":{"problems":["%[1]s"]}}`, text)
		}
	}))
	defer server.Close()
	for _, args := range [][]string{{"run", "say it"}, {"models"}, {"status"}, {"status", "--json"}, {"top"}, {"keys"}, {"pull", "name:tag"}} {
		_, out, errs := run(t, []string{"NODE_LISTEN=" + server.Listener.Addr().String()}, args...)
		if all := out + errs; controlsTerminal(all) || !strings.Contains(all, "MARK") {
			t.Errorf("%v printed %q", args, all)
		}
	}
}

func FuzzEscapeControls(f *testing.F) {
	f.Add("a\tb\r\n\x1b[2J\u009b\x9b\x7f\ré")
	f.Add("a\u009b\x7f")
	f.Fuzz(func(t *testing.T, text string) {
		escaped := string(escapeControls([]byte(text)))
		if controlsTerminal(escaped) || !controlsTerminal(text) && escaped != text {
			t.Errorf("%q became %q", text, escaped)
		}
		encoded, _ := json.Marshal(text)
		var decoded string
		if err := json.Unmarshal(escapeControls(encoded), &decoded); err != nil || utf8.ValidString(text) && decoded != text {
			t.Errorf("as JSON, %q became %q: %v", text, decoded, err)
		}
	})
}
