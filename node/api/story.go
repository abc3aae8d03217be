package api

import (
	"fmt"
	"net/http"

	"tandem/internal/clip"
)

// requestStory serves GET /v1/requests/{id}/story, only to the key that made the request.
func (s *Server) requestStory(w http.ResponseWriter, r *http.Request) {
	id := r.PathValue("id")
	if s.cfg.Story != nil {
		if story, ok := s.cfg.Story(r.Context(), id, keyLabel(r.Context())); ok {
			writeJSON(w, http.StatusOK, story)
			return
		}
	}
	refuseOpenAI(w, &Error{Status: http.StatusNotFound, Type: "invalid_request_error", Code: "request_not_found", Param: "id",
		Message: fmt.Sprintf("id: %q is not among this node's last %d finished requests with this key; use the %s of a response that has ended, with the same node and key",
			clip.Text(id, 60), MaxRecentRequests, requestID)})
}
