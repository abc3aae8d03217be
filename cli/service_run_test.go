package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestServiceJoinsWithTheUsersSecret(t *testing.T) {
	users, other, none := t.TempDir(), t.TempDir(), t.TempDir()
	for _, dir := range []string{users, other} {
		if err := os.WriteFile(filepath.Join(dir, "secret"), []byte(dir+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range []struct {
		given     map[string][]string
		own, want string
	}{
		{map[string][]string{"join": {"hub"}}, none, users},
		{map[string][]string{"join": {"hub"}}, other, ""},
		{map[string][]string{"join": {"hub"}, "secret": {"given"}}, none, "given"},
		{map[string][]string{}, none, ""},
	} {
		if adoptSecret(c.given, users, c.own); strings.Join(c.given["secret"], "") != c.want {
			t.Errorf("%v, want the secret %q", c.given, c.want)
		}
	}
}
