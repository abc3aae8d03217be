package api

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

type fakeInviter struct{}

func (fakeInviter) Invite(_ context.Context, valid time.Duration) (any, error) {
	return "token for " + valid.String(), nil
}

func (fakeInviter) CheckSecret(secret string) error {
	if secret != "right" {
		return BadRequest("secret", "wrong secret")
	}
	return nil
}

func TestWhoGetsAnInvitation(t *testing.T) {
	keys := []Key{{Name: "owner", Secret: "owner-key"}, {Name: "chat", Secret: "chat-key", Scopes: ScopeInfer}}
	for _, c := range []struct {
		key, from string
		https     bool
		body      string
		want      string
	}{
		{"", "127.0.0.1", false, `{}`, "wrong secret"},
		{"", "127.0.0.1", false, `{"secret":"right"}`, "token for 15m0s"},
		{"", "127.0.0.1", false, `{"secret":"right","seconds":3601}`, `"param":"seconds"`},
		{"owner-key", "127.0.0.1", false, `{"seconds":60}`, "token for 1m0s"},
		{"owner-key", "10.0.0.1", false, `{}`, "token for"},
		{"owner-key", "10.0.0.2", false, `{}`, "needs_https"},
		{"owner-key", "10.0.0.2", true, `{}`, "token for"},
		{"chat-key", "127.0.0.1", true, `{"secret":"right"}`, "admin"},
	} {
		cfg := Config{Inviter: fakeInviter{}, Loopback: c.key == ""}
		cfg.Admit = func(context.Context, string) (any, error) { return "admitted", nil }
		ctx := context.WithValue(t.Context(), http.LocalAddrContextKey, &net.TCPAddr{IP: net.ParseIP("10.0.0.1")})
		r := httptest.NewRequestWithContext(ctx, http.MethodPost, "http://localhost/admin/cluster/invite", strings.NewReader(c.body))
		r.RemoteAddr = c.from + ":1234"
		if c.key != "" {
			cfg.Keys = keys
			r.Header.Set("Authorization", "Bearer "+c.key)
		}
		if c.https {
			r.TLS = &tls.ConnectionState{}
		}
		w := httptest.NewRecorder()
		New(cfg).ServeHTTP(w, r)
		if !strings.Contains(w.Body.String(), c.want) || (w.Code == http.StatusOK) != strings.HasPrefix(c.want, "token") {
			t.Errorf("%+v: %d %s", c, w.Code, w.Body)
		}
		if strings.Contains(c.body, "seconds") {
			continue
		}
		r.URL.Path = "/admin/cluster/admit"
		r.Body = io.NopCloser(strings.NewReader(c.body))
		byCode := httptest.NewRecorder()
		New(cfg).ServeHTTP(byCode, r)
		if byCode.Code != w.Code {
			t.Errorf("%+v: a code gets %d %s, an invitation %d", c, byCode.Code, byCode.Body, w.Code)
		}
	}
}
