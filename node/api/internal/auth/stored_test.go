package auth

import (
	"math/rand/v2"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
	"time"

	"tandem/internal/apikey"
)

// A record gives back everything about its key, holds no key, and fits an entry of the Raft state.
func TestRecordRoundTrip(t *testing.T) {
	const entryBytes = 256 - len("key/1 ")
	rng := rand.New(rand.NewPCG(1, 2))
	for range 500 {
		var terms []string
		for _, choices := range [][]string{{"infer", "admin", "infer+metrics", "admin+infer"}, {"1rpm", "1000000000rpm"}, {"7tpm", "1000000000tpm"}, {"high", "low"}, {"nodisk"}} {
			if i := rng.IntN(len(choices) + 1); i < len(choices) {
				terms = append(terms, choices[i])
			}
		}
		k, err := NewKey(strings.Repeat("n", max(1, MaxKeyName-rng.IntN(2*MaxKeyName))), strings.Join(terms, ":"))
		if err != nil {
			t.Fatal(err)
		}
		record := k.Record()
		got, ok := parseRecord(record)
		want := newCaller(k)
		want.Record, want.source, want.allowance = record, KeyCreated, got.allowance
		if !ok || got != want || len(record) > entryBytes || strings.Contains(record, k.Secret[len("sk-tandem-"):]) {
			t.Fatalf("%v: %q became %+v; want %+v", terms, record, got, want)
		}
	}
}

func FuzzParseRecord(f *testing.F) {
	record := Key{Name: "ci", Secret: "sk-12345678", Scopes: ScopeInfer}.Record()
	for _, seed := range []string{record, strings.Replace(record, ":infer", ":nodisk", 1), "a:infer b c", "  "} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, record string) {
		if c, ok := parseRecord(record); ok && (!apikey.ValidName(c.Name) || c.Has(ScopeAdmin) && !strings.Contains(record, "admin")) {
			t.Errorf("%q became %+v", record, c)
		}
	})
}

func TestStoredKeys(t *testing.T) {
	slow := Key{Name: "slow", Secret: "key-of-slow", Scopes: ScopeInfer, Limits: KeyLimits{Requests: 1}}
	later := strings.Replace(Key{Name: "later", Secret: "key-of-later", Scopes: ScopeInfer}.Record(), ":infer", ":infer:expires2030", 1)
	var ring Keyring
	ring.SetStored([]string{slow.Record()})
	now := time.Unix(1000, 0)
	if err := ring.Stored()[0].allowance.take(now); err != nil {
		t.Fatal(err)
	}
	ring.SetStored([]string{later, slow.Record()})
	if len(ring.Stored()) != 1 {
		t.Fatalf("a key with an unknown option is accepted: %+v", ring.Stored())
	}
	if ring.Stored()[0].allowance.take(now) == nil {
		t.Error("a change of other keys restarted this key's limit")
	}
}

func TestAdmit(t *testing.T) {
	var ring Keyring
	ring.SetKeys([]Key{{Name: "root", Secret: "key:of:root"}, {Name: "gone", Secret: "key-of-gone"}})
	ring.SetRevoked([]string{"gone"})
	ring.Trust([]netip.Prefix{netip.MustParsePrefix("192.168.1.0/24"), netip.MustParsePrefix("fe80::/10")})
	const inside, outside, chat = "192.168.1.7:5000", "192.168.2.7:5000", "http://192.168.1.2:9494/api/chat"
	admit := func(from, url, password string, headers ...string) string {
		r := httptest.NewRequest("POST", url, nil)
		r.RemoteAddr = from
		if password != "" {
			r.SetBasicAuth("anyone", password)
		}
		for i := 0; i < len(headers); i += 2 {
			r.Header.Set(headers[i], headers[i+1])
		}
		k, err := ring.Admit(r, &Guard{})
		if err != nil {
			return err.Code
		}
		return k.Name
	}
	for name, tt := range map[string]struct{ got, want string }{
		"trusted":                 {admit(inside, chat, ""), TrustedName},
		"IPv4-mapped":             {admit("[::ffff:192.168.1.7]:5000", chat, ""), TrustedName},
		"with a zone":             {admit("[fe80::1%eth0]:5000", chat, ""), TrustedName},
		"a placeholder key":       {admit(inside, chat, "unused"), TrustedName},
		"a real key":              {admit(inside, chat, "key:of:root"), "root"},
		"a revoked key":           {admit(inside, chat, "key-of-gone"), "invalid_api_key"},
		"an admin route":          {admit(inside, "http://192.168.1.2/admin/status", ""), "invalid_api_key"},
		"metrics":                 {admit(inside, "http://192.168.1.2/metrics", ""), "invalid_api_key"},
		"DNS rebinding":           {admit(inside, "http://evil.example/api/chat", ""), "host_not_allowed"},
		"a foreign page":          {admit(inside, chat, "", "Origin", "https://evil.example"), "origin_not_allowed"},
		"outside":                 {admit(outside, chat, ""), "invalid_api_key"},
		"forged headers":          {admit(outside, chat, "", "X-Forwarded-For", "192.168.1.7", "Forwarded", "for=192.168.1.7"), "invalid_api_key"},
		"Basic":                   {admit(outside, "http://ai.example/api/chat", "key:of:root"), "root"},
		"Basic, wrong":            {admit(outside, chat, "key:of"), "invalid_api_key"},
		"Basic from a page":       {admit(outside, chat, "key:of:root", "Origin", "https://evil.example"), "origin_not_allowed"},
		"Bearer from a page":      {admit(outside, chat, "", "Authorization", "Bearer key:of:root", "Origin", "https://evil.example"), "root"},
		"Basic from an image":     {admit(outside, chat, "key:of:root", "Sec-Fetch-Site", "cross-site"), "origin_not_allowed"},
		"Basic from its own page": {admit(outside, chat, "key:of:root", "Origin", "http://192.168.1.2:9494"), "root"},
	} {
		if tt.got != tt.want {
			t.Errorf("%s: %s; want %s", name, tt.got, tt.want)
		}
	}
	ring.SetRevoked([]string{TrustedName})
	if got := admit(inside, chat, ""); got != "invalid_api_key" {
		t.Errorf("after revoking %s: %s", TrustedName, got)
	}
}
