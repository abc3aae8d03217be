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

// exposed are the response headers that pages of other origins may read.
const exposed = "Retry-After, X-Tandem-Fallback, X-Tandem-Model, X-Tandem-Node, X-Tandem-Prefill, X-Tandem-Reason, X-Tandem-Request-Id, X-Tandem-Stages, X-Tandem-Truncated, X-Tandem-Warning"

// cors lets allowed pages read answers, and answers preflights. It reports whether
// the request was one.
func (s *Server) cors(w http.ResponseWriter, r *http.Request) (done bool) {
	h := w.Header()
	h.Add("Vary", "Origin")
	origin := r.Header.Get("Origin")
	if origin == "" || !s.guard.OriginAllowed(origin, r.Host) {
		return false
	}
	h.Set("Access-Control-Allow-Origin", origin)
	h.Set("Access-Control-Expose-Headers", exposed)
	if r.Method != http.MethodOptions || r.Header.Get("Access-Control-Request-Method") == "" {
		return false
	}
	h.Set("Access-Control-Allow-Methods", "GET, HEAD, POST, DELETE")
	h.Set("Access-Control-Max-Age", "600")
	if names := r.Header.Get("Access-Control-Request-Headers"); names != "" {
		h.Set("Access-Control-Allow-Headers", headerText(names, MaxWarning))
	}
	if r.Header.Get("Access-Control-Request-Private-Network") == "true" {
		h.Set("Access-Control-Allow-Private-Network", "true")
	}
	w.WriteHeader(http.StatusNoContent)
	return true
}
