package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestServiceLogIsBounded(t *testing.T) {
	name := filepath.Join(t.TempDir(), "log")
	for start := range 2 { // a restart continues the file
		l := &boundedLog{name: name, limit: 10, opened: func(*os.File) {}}
		if err := l.open(); err != nil {
			t.Fatal(err)
		}
		for i := range 5 {
			fmt.Fprintf(l, "%d%d\n", start, i)
		}
		l.file.Close()
	}
	for file, want := range map[string]string{name: "14\n", name + ".1": "11\n12\n13\n"} {
		if got, err := os.ReadFile(file); string(got) != want {
			t.Errorf("%s has %q, want %q: %v", file, got, want, err)
		}
	}
}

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
