package auth

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"tandem/internal/apikey"
)

func TestParseKey(t *testing.T) {
	for text, want := range map[string]Key{
		"sk-12345678":       {Secret: "sk-12345678"},
		"c2VjcmV0LWtleQ==":  {Secret: "c2VjcmV0LWtleQ=="},
		"a:b-c:d-12345":     {Secret: "a:b-c:d-12345"},
		"ann=sk-12345678":   {Name: "ann", Secret: "sk-12345678"},
		"ann=sk=12345678==": {Name: "ann", Secret: "sk=12345678=="},
		"ci:infer=sk-12345": {Name: "ci", Secret: "sk-12345", Scopes: ScopeInfer},
		"ci:infer+metrics:60rpm:20000tpm=sk-12345": {Name: "ci", Secret: "sk-12345", Scopes: ScopeInfer | ScopeMetrics, Limits: KeyLimits{Requests: 60, Tokens: 20000}},
		"root:admin=sk-12345":                      {Name: "root", Secret: "sk-12345", Scopes: ScopeAdmin | ScopeMetrics},
		"me:high=sk-12345":                         {Name: "me", Secret: "sk-12345", Priority: 1},
		"ci:low:infer=sk-12345":                    {Name: "ci", Secret: "sk-12345", Scopes: ScopeInfer, Priority: -1},
		"slow:5rpm=sk-12345":                       {Name: "slow", Secret: "sk-12345", Limits: KeyLimits{Requests: 5}},
	} {
		if got, err := apikey.ParseKey(text); err != nil || got != want {
			t.Errorf("%q: %+v, %v; want %+v", text, got, err, want)
		}
	}
	for text, says := range map[string]string{
		"ci:inferr=sk-12345": "inferr", "ci:0rpm=sk-12345": "0", "ci:1e9tpm=sk-12345": "1e9", "ci:=sk-12345": "neither a scope",
		"short": "5 characters", "ann=short": "5 characters", "with a blank": "blank", "ci:rpm=sk-12345": "rpm", "ci:high:low=sk-12345": "both priorities",
	} {
		if _, err := apikey.ParseKey(text); err == nil || !strings.Contains(err.Error(), says) || strings.Contains(err.Error(), "sk-12345") {
			t.Errorf("%q: %v; want it to say %q, and not the key", text, err, says)
		}
	}
}

func FuzzParseKey(f *testing.F) {
	for _, seed := range []string{"sk-12345678", "ann=sk-12345678", "ci:infer+metrics:60rpm:2tpm=sk-12345", "::==", "a:b"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		k, err := apikey.ParseKey(text)
		if err != nil {
			return
		}
		if len(k.Secret) < MinKey || k.Name != "" && !apikey.ValidName(k.Name) || !strings.HasSuffix(text, k.Secret) {
			t.Errorf("%q became %+v", text, k)
		}
		// What is printed of a key is read as the same.
		if k.Scopes != 0 && k.Name != "" {
			again, err := apikey.ParseKey(k.Name + ":" + k.Scopes.String() + "=" + k.Secret)
			if err != nil || again.Scopes != k.Scopes || again.Secret != k.Secret {
				t.Errorf("%q: %+v, then %+v, %v", text, k, again, err)
			}
		}
	})
}

func TestAllowance(t *testing.T) {
	now := time.Unix(1000, 0)
	a := newAllowance(KeyLimits{Requests: 2, Tokens: 100})
	take := func() int {
		err := a.take(now)
		if err == nil {
			return 0
		}
		if err.Status != http.StatusTooManyRequests || err.Code != "rate_limit_exceeded" {
			t.Fatalf("%+v", err)
		}
		return int(err.RetryAfter.Seconds())
	}
	if a, b := take(), take(); a != 0 || b != 0 {
		t.Fatalf("two requests a minute were refused: %d, %d", a, b)
	}
	if wait := take(); wait != 30 {
		t.Errorf("the third has to wait %d s, want 30", wait)
	}
	now = now.Add(30 * time.Second)
	if wait := take(); wait != 0 {
		t.Errorf("after 30 s it has to wait %d s", wait)
	}
	a.charge(now, 160) // 60 too many
	now = now.Add(30 * time.Second)
	if wait := take(); wait != 7 {
		t.Errorf("11 tokens are missing, of 100 a minute: wait %d s, want 7", wait)
	}
	now = now.Add(time.Hour)
	if wait := take(); wait != 0 || a.mu.tokens > 100 || a.mu.requests > 2 {
		t.Errorf("after an hour: wait %d s, %v tokens, %v requests", wait, a.mu.tokens, a.mu.requests)
	}
	Charge(t.Context(), now, 1) // without a key
}

func TestHosts(t *testing.T) {
	for _, tc := range []struct {
		host                string
		loopback, elsewhere bool
	}{
		{"127.0.0.1:9494", true, true}, {"localhost:9494", true, true}, {"LocalHost", true, true}, {"[::1]:9494", true, true}, {"127.0.0.2", true, true},
		{"localhost.", true, true}, {"x.localhost", true, true}, {"[::ffff:127.0.0.1]:1", true, true}, {"", true, true},
		{"evil.example", false, false}, {"evil.example:9494", false, false}, {"127.0.0.1.evil.example", false, false}, {"localhost.evil.example", false, false},
		{"127.0.0.1@evil.example", false, false}, {"notlocalhost.com", false, false}, {"192.168.1.5:9494", false, true}, {"box:9494", false, true},
		{"box.lan", false, true}, {"box.local", false, true}, {"box.home.arpa", false, true}, {"evil.lan.example", false, false},
		{"host.docker.internal:9494", true, true}, {"host.containers.internal:9494", true, true}, {"box.internal", false, true}, {"x.host.docker.internal", false, true},
		{"ai.example", true, true}, {"ai.example:9494", true, true}, {"ai.example.evil", false, false},
	} {
		near := Guard{Loopback: true, Hosts: []string{"ai.example"}}
		far := Guard{Hosts: []string{"ai.example"}}
		if got := near.hostAllowed(tc.host); got != tc.loopback {
			t.Errorf("on loopback %q: %v", tc.host, got)
		}
		if got := far.hostAllowed(tc.host); got != tc.elsewhere {
			t.Errorf("elsewhere %q: %v", tc.host, got)
		}
	}
}
