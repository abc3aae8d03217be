package api

import (
	"net/http/httptest"
	"testing"

	"tandem/internal/story"
	"tandem/node/internal/contract"
)

func TestAppsAreNamed(t *testing.T) {
	const chrome = "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) "
	for _, tt := range []struct{ agent, origin, want string }{
		{"", "", ""},
		{"claude-cli/2.1.358 (external, cli)", "", "claude-cli"},
		{"node", "", "Node.js"},
		{"OpenAI/Python 2.1", "", "OpenAI"},
		{"a\x1b[2J", "", "a?[2J"},
		{chrome + "Chrome/140 Safari/537.36", "http://example.com", "web UI"},
		{chrome + "Chrome/140 Safari/537.36", "http://other.test", "browser"},
		{chrome + "Notes/1.2 Chrome/140 Electron/38 Safari/537.36", "", "Notes"},
	} {
		r := httptest.NewRequest("POST", "/", nil)
		r.Header.Set("User-Agent", tt.agent)
		r.Header.Set("Origin", tt.origin)
		if got := appOf(r); got != tt.want {
			t.Errorf("%+v: %q", tt, got)
		}
	}
}

func TestARefusalIsRecordedWithoutItsMessage(t *testing.T) {
	for err, want := range map[*Error]story.Refusal{
		NotFound("m"):             {Model: "m", Field: "model"},
		ContextExceeded(600, 512): {Model: "m", Field: "messages", Tokens: 600, Context: 512},
		contract.BadRequest("tools[0].function.parameters.private", "private"): {Model: "m", Field: "tools[0].function.parameters"},
	} {
		r := RequestRecord{Outcome: OutcomeRejected}
		if describeFailure(&r, "m", err); r.Refused != want {
			t.Errorf("%v: %+v", err, r.Refused)
		}
	}
}
