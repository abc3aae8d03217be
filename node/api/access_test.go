package api

import (
	"context"
	"crypto/tls"
	"errors"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"

	"tandem/node/api/internal/auth"
)

// memoryRevocations is the KeyAdmin of a cluster of one.
type memoryRevocations struct {
	sync.Mutex
	server  *Server
	entries []string
}

func (m *memoryRevocations) Revoke(_ context.Context, key string, on bool) error {
	m.Lock()
	defer m.Unlock()
	if m.entries = slices.DeleteFunc(m.entries, func(e string) bool { return e == key }); on {
		m.entries = append(m.entries, key)
	}
	m.server.SetRevoked(m.entries)
	return nil
}

func TestKeyCommandsSayWhatTheyMatched(t *testing.T) {
	store, revocations := &memoryKeys{}, &memoryRevocations{}
	app, bare := Key{Name: "app", Secret: "key-of-app", Scopes: ScopeInfer}, Key{Secret: "key+without/a=name"}
	store.Lock()
	revocations.Lock()
	n := start(t, Config{Keys: []Key{{Name: "root", Secret: "key-of-root"}, app, bare}, KeyStore: store, KeyAdmin: revocations, ClientKeySeed: []byte("seed")})
	store.server, revocations.server = n.Server, n.Server
	store.Unlock()
	revocations.Unlock()
	root := n.as("key-of-root")
	tablet, client := root.createKey(`{"name":"tablet"}`).Key, n.ClientKey("key-of-root")
	secrets := []string{"key-of-root", app.Secret, bare.Secret, tablet, client, "a-key-of-nobody"}
	for _, tt := range []struct {
		action, text string
		status       int
		says         string
		refused      []string // afterwards
	}{
		{"revoke", "lpatop", 404, `\"lpatop\" is not a known`, nil},
		{"revoke", "App", 404, "app, root, tablet", nil},
		{"revoke", "a-key-of-nobody", 404, "15 characters", nil},
		{"unrevoke", "a-key-of-nobody", 404, "nothing was changed", nil},
		{"delete", "a-key-of-nobody", 404, "nothing was changed", nil},
		{"revoke", "key-of-root", 400, "key of this request", nil},
		{"delete", app.Secret, 404, "revoked instead", nil},
		{"delete", client, 404, "revoked instead", nil},
		{"revoke", ` Bearer key-of-app\n`, 200, `"name":"app"`, []string{app.Secret}},
		{"revoke", "app", 200, app.Fingerprint(), []string{app.Secret}},
		{"unrevoke", "app", 409, "unrevoke " + app.Fingerprint(), []string{app.Secret}},
		{"unrevoke", "app:infer=key-of-app", 200, `"revoked":false`, nil},
		{"revoke", bare.Secret, 200, bare.Fingerprint(), []string{bare.Secret}},
		{"unrevoke", bare.Fingerprint(), 200, bare.Fingerprint(), nil},
		{"revoke", client, 200, `"name":"root/client"`, []string{client}},
		{"delete", tablet, 200, `"name":"tablet"`, []string{client, tablet}},
	} {
		r := root.do("POST", "/admin/keys/"+tt.action, `{"key":"`+tt.text+`"}`)
		if r.status != tt.status || !strings.Contains(r.body, tt.says) {
			t.Errorf("%s %s: %d %s; want %d, %s", tt.action, tt.text, r.status, r.body, tt.status, tt.says)
		}
		for _, secret := range secrets {
			revocations.Lock()
			if strings.Contains(r.body, secret) || slices.Contains(revocations.entries, secret) {
				t.Errorf("%s %s: %s is repeated or stored", tt.action, tt.text, secret)
			}
			revocations.Unlock()
			if refused := n.as(secret).do("GET", "/v1/models", "").status == 401; refused != (slices.Contains(tt.refused, secret) || secret == "a-key-of-nobody") {
				t.Errorf("after %s %s: %s is refused: %v", tt.action, tt.text, secret, refused)
			}
		}
	}
	if r := root.do("GET", "/auth/key", ""); strings.Contains(r.body, "client_key") {
		t.Errorf("a revoked client key is handed out: %s", r.body)
	}
	if r := root.do("POST", "/admin/keys/create", `{"name":"key-of-app"}`); r.status != 400 {
		t.Errorf("a key as a name: %d %s", r.status, r.body)
	}
}

func TestClientKeyIsATenantOfItsOwnWithinItsParentsLimits(t *testing.T) {
	parent := Key{Name: "root", Secret: "key-of-root", Limits: KeyLimits{Requests: 1}}
	n := start(t, Config{Keys: []Key{parent}, ClientKeySeed: []byte("seed")})
	client := n.ClientKey(parent.Secret)
	if other := New(Config{Keys: []Key{parent}, ClientKeySeed: []byte("another")}).ClientKey(parent.Secret); other == client {
		t.Error("the seed has no effect")
	}
	if got, want := n.as(client).do("GET", "/auth/key", "").body, `{"key_required":true,"name":"root/client","scopes":["infer"]}`; strings.TrimSpace(got) != want {
		t.Errorf("%s; want %s", got, want)
	}
	tenant := auth.Tenant(auth.WithCaller(t.Context(), n.keys.Own(client)))
	if tenant == parent.Tenant() || tenant != n.ClientTenants()[0].Tenant() {
		t.Errorf("its tenant is %s, and its parent's %s", tenant, parent.Tenant())
	}
	const chat = `{"model":"m","messages":[{"role":"user","content":"x"}]}`
	if first, second := n.as(client).do("POST", "/v1/chat/completions", chat).status, n.as(parent.Secret).do("POST", "/v1/chat/completions", chat).status; first != 200 || second != 429 {
		t.Errorf("two requests under a limit of one: %d, %d", first, second)
	}
	n.SetRevoked([]string{parent.Fingerprint()})
	if status := n.as(client).do("GET", "/v1/models", "").status; status != 401 {
		t.Errorf("after its parent was revoked: %d", status)
	}
}

type fixedAccess struct{ inTheClear bool }

func (fixedAccess) AwaitPolicy(context.Context) *Error { return nil }
func (fixedAccess) Lock() (any, error)                 { return nil, errors.ErrUnsupported }
func (a fixedAccess) SendsSecretInTheClear() bool      { return a.inTheClear }

type secretNodes struct{ Nodes }

func (secretNodes) Join(bool) any { return "the secret" }

func TestOneRuleForInvitationAndSecret(t *testing.T) {
	for _, tt := range []struct {
		from               string
		https, upgraded    bool
		invitation, secret int
	}{
		{"127.0.0.1", false, false, 200, 200},
		{"10.0.0.2", true, false, 200, 200},
		{"10.0.0.2", false, false, 403, 403},
		{"10.0.0.2", false, true, 403, 200},
	} {
		s := New(Config{Keys: []Key{{Secret: "key-of-root"}}, Inviter: fakeInviter{}, Nodes: secretNodes{}, Access: fixedAccess{tt.upgraded}})
		post := func(path, body string) int {
			r, w := httptest.NewRequest("POST", path, strings.NewReader(body)), httptest.NewRecorder()
			r.RemoteAddr = tt.from + ":1234"
			r.Header.Set("Authorization", "Bearer key-of-root")
			if tt.https {
				r.TLS = &tls.ConnectionState{}
			}
			s.ServeHTTP(w, r)
			return w.Code
		}
		if invitation, secret := post("/admin/cluster/invite", "{}"), post("/admin/cluster/join", `{"secret":true}`); invitation != tt.invitation || secret != tt.secret {
			t.Errorf("%+v: %d, %d", tt, invitation, secret)
		}
	}
}

// lockingBody locks the server while a request that was admitted without a key is being read.
type lockingBody struct {
	*strings.Reader
	server *Server
}

func (b lockingBody) Read(p []byte) (int, error) {
	b.server.RequireKey()
	return b.Reader.Read(p)
}

func TestRequestFromBeforeTheLockGainsNothing(t *testing.T) {
	for path, body := range map[string]string{"/admin/cluster/join": `{"secret":true}`, "/admin/cluster/invite": `{"secret":"right"}`, "/admin/keys/create": `{"name":"x"}`} {
		s := New(Config{Inviter: fakeInviter{}, Nodes: secretNodes{}, KeyStore: &memoryKeys{}, Loopback: true})
		r, w := httptest.NewRequest("POST", "http://localhost"+path, lockingBody{strings.NewReader(body), s}), httptest.NewRecorder()
		r.RemoteAddr = "127.0.0.1:1234"
		s.ServeHTTP(w, r)
		if w.Code != http.StatusUnauthorized && w.Code != http.StatusForbidden {
			t.Errorf("%s: %d %s", path, w.Code, w.Body)
		}
	}
}
