package logfile

import (
	"io"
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
	urlPath     = regexp.MustCompile(`(https?://[^/\s"\\?,]+)(/[^\s"\\?]*)`)
	// publicHost serves paths that name a model or a release, and never hold a token.
	publicHost = regexp.MustCompile(`://(huggingface\.co|hf\.co|github\.com|ollama\.com|registry\.ollama\.ai)$`)
	// harmlessEnd is the end of a path that stays readable, with the punctuation of its sentence.
	harmlessEnd = regexp.MustCompile("(/[^/]+\\.gguf|/v1(/[a-z]+)?|/)?[.,:;)'`]*$")
)

// Redact hides the given secrets, whatever looks like an API key, the parts of a URL that may hold a
// credential, and what a logged warning quotes.
func Redact(text string, secrets []string) string {
	for _, secret := range secrets {
		if len(secret) >= shortestSecret {
			text = strings.ReplaceAll(text, secret, hidden)
		}
	}
	if strings.Contains(text, "sk-") || strings.Contains(text, "hf_") { // much faster than the search
		text = apiKey.ReplaceAllString(text, hidden)
	}
	return RedactURLs(redactLoggedWarnings(text))
}

// RedactURLs hides the user, the query and most of the path of each URL in a text.
func RedactURLs(text string) string {
	if !strings.Contains(text, "://") {
		return text
	}
	text = urlPassword.ReplaceAllString(text, "${1}"+hidden+"@")
	text = urlQuery.ReplaceAllString(text, "${1}"+hidden)
	return urlPath.ReplaceAllStringFunc(text, func(url string) string {
		parts := urlPath.FindStringSubmatch(url)
		origin, path := parts[1], parts[2]
		end := harmlessEnd.FindString(path)
		if end == path || publicHost.MatchString(origin) || strings.HasPrefix(path, "/"+hidden) {
			return url
		}
		return origin + "/" + hidden + end
	})
}

// Redacting is a writer that applies Redact. Each write must consist of whole lines.
type Redacting struct{ To io.Writer }

func (r Redacting) Write(p []byte) (int, error) {
	if _, err := io.WriteString(r.To, Redact(string(p), nil)); err != nil {
		return 0, err
	}
	return len(p), nil
}
