package api

import (
	"net/http"
	"strings"
)

// requestID is the header with the id under which the log has a request.
const requestID = "X-Tandem-Request-Id"

// headerText makes text fit for a header: printable ASCII, at most limit bytes.
func headerText(s string, limit int) string {
	var b strings.Builder
	for _, r := range s {
		if b.Len() == limit {
			break
		}
		switch {
		case r == '\n' || r == '\t' || r == '\r':
			b.WriteByte(' ')
		case r < 0x20 || r > 0x7e:
			b.WriteByte('?')
		default:
			b.WriteByte(byte(r))
		}
	}
	return strings.TrimSpace(b.String())
}

// dropInner removes headers that only nodes may send one another.
func dropInner(h http.Header) {
	for name := range h {
		if strings.HasPrefix(name, "X-Tandem-") {
			delete(h, name)
		}
	}
}
