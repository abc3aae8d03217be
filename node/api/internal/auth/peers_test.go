package auth

import "testing"

func TestSharedKeysKeepTheirTenantAndOptions(t *testing.T) {
	keys := []Key{{Secret: "key-without-a-name"}, {Name: "ci", Secret: "key-of-ci", Scopes: ScopeInfer | ScopeModels, Limits: KeyLimits{Requests: 3}, NoDiskCache: true, Priority: -1}}
	var first, second Keyring
	first.SetKeys(append(keys, Key{Name: GeneratedName, Secret: "generated-key"}))
	second.SetKeys(nil)
	second.SetPeers(first.Shared(), true)
	for _, k := range keys {
		got := withSecret(k.Secret, second.inherited())
		if got == nil || got.tenant != k.Tenant() || got.record() != k.Record() || got.Label != k.Label() {
			t.Errorf("%s became %+v", k.Label(), got)
		}
	}
	if withSecret("generated-key", second.inherited()) != nil || second.Match("generated-key").ID == "" {
		t.Error("a peer's generated key is accepted, or cannot be revoked")
	}
	if second.SetPeers(first.Shared(), false); len(second.inherited()) > 0 {
		t.Error("keys are accepted without inheriting")
	}
}

func FuzzParseShared(f *testing.F) {
	k := Key{Name: "ci", Secret: "key-of-ci", Priority: 1}
	f.Add(k.Record() + " " + k.Tenant())
	f.Add(" ")
	f.Fuzz(func(t *testing.T, text string) {
		c, ok := parseShared(text)
		if again, okAgain := parseShared(c.record() + " " + c.tenant); ok && (!okAgain || again.record() != c.record()) {
			t.Errorf("%q became %q", text, c.record())
		}
	})
}
