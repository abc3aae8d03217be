package api

import (
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

func TestARefusedAppLeavesABoundedTrace(t *testing.T) {
	var log strings.Builder
	now := time.Now()
	s := New(Config{Keys: []Key{{Name: "app", Secret: "key-of-app"}}, Logger: slog.New(slog.NewTextHandler(&log, nil)), Now: func() time.Time { return now }})
	logged := func(agent, key string) string {
		log.Reset()
		r := httptest.NewRequest(http.MethodGet, "/api/tags", nil)
		r.Header.Set("User-Agent", agent)
		r.Header.Set("X-Api-Key", key)
		s.ServeHTTP(httptest.NewRecorder(), r)
		return log.String()
	}
	for _, c := range []struct{ agent, key, want string }{
		{"llm/1.0 (linux)", "", "refused an app (llm/1.0) at 192.0.2.1, because it sent no API key"},
		{"llm/1.0 (linux)", "", ""},
		{"llm/1.0 (linux)", "mistyped", "its API key is unknown"},
		{"Mozilla/5.0", "", ""},
		{"Mozilla/5.0 Electron/30", "", "no API key"},
	} {
		if got := logged(c.agent, c.key); !strings.Contains(got, c.want) || (got == "") != (c.want == "") || strings.Contains(got, "mistyped") {
			t.Errorf("%+v: %q", c, got)
		}
	}
	now = now.Add(refusalPeriod)
	lines := 0
	for i := range 3 * refusalsMax {
		lines += strings.Count(logged(fmt.Sprint("app", i), ""), "\n")
	}
	if lines != refusalsMax {
		t.Errorf("%d lines in one period", lines)
	}
}
