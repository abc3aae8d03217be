package api

import (
	"net"
	"net/http"
	"strings"

	"tandem/node/api/internal/auth"
)

// AuditRecord is one call that changed something, or tried to, or that took data out
// of the node.
type AuditRecord struct {
	ID     string // of the request
	Key    string // name or fingerprint of the API key; "" if none is asked for
	From   string // address of the client
	Method string
	Route  string // path, without its query
	Status int
}

// administrative says whether a route needs the scope admin or models.
func administrative(r *http.Request) bool {
	need := auth.ScopeOf(r.URL.Path)
	return need == ScopeAdmin || need == ScopeModels
}

// audited says whether a request goes into the audit: all that may change something
// and needs the scope admin or models, and what copies kept KV out.
func audited(r *http.Request) bool {
	if !administrative(r) {
		return false
	}
	switch r.Method {
	case http.MethodGet:
		return strings.HasSuffix(r.URL.Path, "/admin/kv/export") // also that of another node
	case http.MethodHead, http.MethodOptions:
		return false
	}
	return true
}

// auditLater returns what notes the end of a request, and each one that a known key was
// refused.
func (s *Server) auditLater(w *trackedWriter, r *http.Request, k *auth.Caller, refused *Error) func() {
	if s.cfg.Audit == nil || refused == nil && !audited(r) {
		return func() {}
	}
	record := AuditRecord{ID: w.Header().Get(requestID), Method: headerText(r.Method, 20), Route: headerText(r.URL.Path, MaxIdentifier)}
	if k != nil {
		record.Key = k.Label
	}
	if record.From, _, _ = net.SplitHostPort(r.RemoteAddr); record.From == "" {
		record.From = r.RemoteAddr
	}
	return func() {
		if record.Status = w.status; record.Status == 0 {
			record.Status = http.StatusOK
		}
		s.cfg.Audit(record)
	}
}
