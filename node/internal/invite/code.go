package invite

import (
	"crypto/rand"
	"fmt"
	"strings"
	"unicode"
)

// A code is a token that the new machine chooses. Its key id is sent in the clear, so guesses can be
// tested offline, and it needs all 130 bits of a token.
const (
	codeAlphabet = "0123456789ABCDEFGHJKMNPQRSTVWXYZ" // Crockford's base 32
	codeLength   = 26
)

var lookalikes = strings.NewReplacer("O", "0", "I", "1", "L", "1", "U", "V")

func newCode() string {
	code := make([]byte, codeLength)
	_, _ = rand.Read(code) // it never fails
	for i, b := range code {
		code[i] = codeAlphabet[int(b)%len(codeAlphabet)]
	}
	return string(code)
}

// grouped is a code as it is shown.
func grouped(code string) string {
	return strings.Join([]string{code[:5], code[5:10], code[10:15], code[15:20], code[20:]}, "-")
}

// parseCode reads a code as a person typed it, or pasted it with its command. Its errors do not repeat the code.
func parseCode(typed string) (string, error) {
	typed = strings.TrimPrefix(strings.TrimSpace(typed), "tandem invite ")
	var code []rune
	for _, r := range lookalikes.Replace(strings.ToUpper(typed)) {
		switch {
		case strings.ContainsRune(codeAlphabet, r):
			code = append(code, r)
		case !unicode.In(r, unicode.White_Space, unicode.Dash, unicode.Cf):
			return "", fmt.Errorf("contains %q; allowed: letters, digits, hyphens and spaces", r)
		}
	}
	if len(code) != codeLength {
		return "", fmt.Errorf("has %d letters and digits instead of %d", len(code), codeLength)
	}
	return string(code), nil
}
