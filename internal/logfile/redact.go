package logfile

import (
	"regexp"
	"strings"
)

const (
	hidden = "(hidden)"
	// shortestSecret keeps an empty or trivial value from garbling the text.
	shortestSecret = 8
)

var (
	apiKey      = regexp.MustCompile(`\b(sk-[\w-]{8,}|hf_\w{20,})`)
	urlPassword = regexp.MustCompile(`(://)[^/@\s"]+@`)
	urlQuery    = regexp.MustCompile(`(https?://[^\s"?]+\?)[^\s"\\]+(\\u0026[^\s"\\]+)*`) // JSON may escape the &
)

// Redact hides the given secrets, whatever looks like an API key, and the parts of a URL that may
// hold a credential.
func Redact(text string, secrets []string) string {
	for _, secret := range secrets {
		if len(secret) >= shortestSecret {
			text = strings.ReplaceAll(text, secret, hidden)
		}
	}
	text = apiKey.ReplaceAllString(text, hidden)
	text = urlPassword.ReplaceAllString(text, "${1}"+hidden+"@")
	return urlQuery.ReplaceAllString(text, "${1}"+hidden)
}
