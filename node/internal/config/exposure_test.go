package config

import (
	"fmt"
	"strings"
	"testing"
)

func exposureWith(t *testing.T, flags string) Exposure {
	t.Helper()
	given := map[string][]string{}
	for pair := range strings.FieldsSeq(flags) {
		name, value, _ := strings.Cut(pair, "=")
		given[name] = []string{value}
	}
	c, _, err := LoadConfig(Sources{Flags: given})
	if err != nil {
		t.Fatal(err)
	}
	return ExposureOf(c, len(c.APIKeys) > 0 || !IsLoopback(c.Listen))
}

func TestExposureChanges(t *testing.T) {
	for _, c := range []struct {
		last, now string
		want      []string // a part of each change
	}{
		{"listen=0.0.0.0", "listen=0.0.0.0 ctx=1024", nil},
		{"listen=localhost:9494", "", nil},
		{"listen=192.168.1.5", "listen=0.0.0.0", nil},
		{"", "api-key=a-long-enough-key", nil},
		{"listen=0.0.0.0", "", []string{"`tandem config set listen 0.0.0.0:9494`", "`tandem keys lock`"}},
		{"", "listen=0.0.0.0", []string{"now open to other devices"}},
		{"listen=127.0.0.1:11434", "", []string{"no longer reach it at 127.0.0.1:11434"}},
		{"api-key=a-long-enough-key", "", []string{"no longer requires an API key"}},
		{"listen=0.0.0.0 api-key=a-long-enough-key", "listen=0.0.0.0", []string{"no longer accepted"}},
		{"tls=auto", "", []string{"`tandem config set tls auto`"}},
		{"", "tls=auto", []string{"http:// are refused"}},
		{"trust-network=10.0.0.0/8", "trust-network=10.0.0.0/8,192.168.0.0/16", []string{"192.168.0.0/16 can now use models without a key"}},
		{"trust-network=10.0.0.0/8", "", []string{"10.0.0.0/8 now needs a key"}},
		{"", "allow-origin=*", []string{"`tandem config unset allow-origin`"}},
		{"allow-host=*", "", []string{"`tandem config set allow-host '*'`"}},
	} {
		got := exposureWith(t, c.now).Since(exposureWith(t, c.last))
		if len(got) != len(c.want) {
			t.Errorf("%q after %q: got %q, want %q", c.now, c.last, got, c.want)
			continue
		}
		for i, part := range c.want {
			if text := fmt.Sprint(got[i]); !strings.Contains(text, part) || strings.Contains(text, "a-long-enough-key") {
				t.Errorf("%q after %q: %s lacks %q, or has the key", c.now, c.last, text, part)
			}
		}
	}
	if got := exposureWith(t, "listen=0.0.0.0").Since(nil); got != nil {
		t.Errorf("a first start has the changes %q", got)
	}
}
