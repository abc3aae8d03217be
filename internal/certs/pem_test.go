package certs

import (
	"bytes"
	"encoding/pem"
	"strings"
	"testing"
	"time"
)

func TestPEMAsPeopleSaveIt(t *testing.T) {
	a, _ := pair(t, time.Now(), "a.example")
	b, _ := pair(t, time.Now(), "b.example")
	first, second, mark := string(a), string(b), "\ufeff"
	chain := first + second
	utf16 := func(text string) string { return "\xff\xfe" + strings.Join(strings.Split(text, ""), "\x00") + "\x00" }
	der := func(text []byte) string { block, _ := pem.Decode(text); return string(block.Bytes) }
	for name, text := range map[string]string{
		"plain":                  chain,
		"byte order marks":       mark + first + mark + second,
		"UTF-16":                 utf16(strings.ReplaceAll(chain, "\n", "\r\n")),
		"UTF-16 after UTF-8":     first + utf16(second),
		"carriage returns":       strings.ReplaceAll(chain, "\n", "\r"),
		"no final line end":      strings.TrimSpace(first) + strings.TrimSpace(second),
		"indented":               "  " + strings.ReplaceAll(chain, "\n", " \n\u00a0 "),
		"one line":               strings.ReplaceAll(chain, "\n", " "),
		"escaped line ends":      `"` + strings.ReplaceAll(chain, "\n", `\n`) + `"`,
		"text between":           "subject=CN = a\n" + first + "Bag Attributes\n\n" + second,
		"a block in comments":    first + "# " + strings.ReplaceAll(first, "\n", "\n# ") + "\n" + second,
		"DER, as Windows offers": der(a) + der(b),
	} {
		if got, err := normalizePEM([]byte(text)); err != nil || string(got) != chain {
			t.Errorf("%s: %v\n%s", name, err, got)
		}
	}
	for says, text := range map[string]string{
		"block 2 (CERTIFICATE) has no END":     first + second[:200],
		"block 1 (CERTIFICATE) is not valid":   strings.Replace(first, "\n", "\n…!", 1) + second,
		"(ENCRYPTED PRIVATE KEY) is encrypted": strings.ReplaceAll(first, "CERTIFICATE", "ENCRYPTED PRIVATE KEY"),
	} {
		if _, err := normalizePEM([]byte(text)); err == nil || !strings.Contains(err.Error(), says) {
			t.Errorf("%v; want %s", err, says)
		}
	}
}

func FuzzNormalizePEM(f *testing.F) {
	f.Add([]byte("\ufeff-----BEGIN A-----\r\nAAAA\r\n-----END A----------BEGIN B----- AA== -----END B-----"))
	f.Fuzz(func(t *testing.T, data []byte) {
		once, err := normalizePEM(data)
		if twice, again := normalizePEM(once); err == nil && (again != nil || !bytes.Equal(once, twice)) {
			t.Errorf("%q, then %q, %v", once, twice, again)
		}
	})
}
