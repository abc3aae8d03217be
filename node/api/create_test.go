package api

import (
	"context"
	"net/http"
	"strings"
	"testing"
)

// baseLibrary has a base model once it was pulled, and no adapter blobs.
type baseLibrary struct {
	fakeLibrary
}

func (l *baseLibrary) Show(_ context.Context, name string) (ModelDetail, error) {
	if name != "present" && !strings.Contains(l.calls(), "pull "+name) {
		return ModelDetail{}, NotFound(name)
	}
	return ModelDetail{Settings: ModelSettings{Parameters: []byte(`{"top_k":7,"num_predict":9}`)}}, nil
}

func (l *baseLibrary) Create(ctx context.Context, c CreateModel) error {
	if _, err := l.Show(ctx, c.From); err != nil || len(c.Adapters) > 0 {
		return NotFound(c.From)
	}
	return l.fakeLibrary.Create(ctx, c)
}

func (l *baseLibrary) Pull(_ context.Context, ref string, progress func(PullProgress)) error {
	l.note("pull " + ref)
	progress(PullProgress{Status: "pulling manifest"})
	if ref == "offline" {
		return Busy(http.StatusBadGateway, 0, "no route")
	}
	progress(PullProgress{Status: "pulling", Total: 10})
	if ref == "cut" {
		return Busy(http.StatusBadGateway, 0, "connection lost")
	}
	progress(PullProgress{Status: "success"})
	return nil
}

func TestCreatePullsMissingBase(t *testing.T) {
	for _, tc := range []struct {
		from, body      string
		status          int
		pulled, created bool
	}{
		{`"present"`, "model created", 200, false, true},
		{`"absent"`, `"total":10}` + "\n" + `{"status":"model created"}`, 200, true, true},
		{`"offline"`, "no route", 404, true, false},
		{`"cut"`, `{"error":"connection lost"}`, 200, true, false},
		{`"present","adapters":{"a (1).gguf":"sha256:` + strings.Repeat("0", 64) + `"}`, "error", 404, false, false},
	} {
		l := &baseLibrary{}
		r := start(t, Config{Library: l}).post("/api/create", `{"model":"x","from":`+tc.from+`}`)
		if calls := l.calls(); r.status != tc.status || !strings.Contains(r.body, tc.body) || strings.Contains(calls, "pull") != tc.pulled || strings.Contains(calls, "create") != tc.created {
			t.Errorf("%s: %d %s after %q", tc.from, r.status, r.body, calls)
		}
	}
}

func TestPropsReportChatDefaults(t *testing.T) {
	props := start(t, Config{Library: &baseLibrary{}}).do("GET", "/props?model=present", "").json(t)
	p := props["default_generation_settings"].(map[string]any)["params"].(map[string]any)
	if p["temperature"] != 1.0 || p["top_p"] != 1.0 || p["top_k"] != 7.0 || p["n_predict"] != 9.0 {
		t.Errorf("got %v", p)
	}
}
