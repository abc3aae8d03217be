package invite

import "testing"

func TestANewSecretEndsTheOwnersToken(t *testing.T) {
	secret := "first"
	owner := NewOwner(func() string { return secret })
	token := owner.Token()
	if !owner.Accepts(token) {
		t.Fatal("the token is refused")
	}
	secret = "second"
	if _, exchanged := owner.Exchange(token); exchanged || owner.Accepts(token) {
		t.Error("the token has outlived the secret")
	}
}
