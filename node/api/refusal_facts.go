package api

import (
	"fmt"
	"net/http"
	"slices"
	"strings"

	"tandem/node/internal/contract"
)

// Bounds of the client's text in a RequestRecord. Below fieldDepth, the names are those of its own schemas.
const (
	askedModelBytes = 100
	fieldBytes      = 80
	fieldDepth      = 3
)

// browserProducts are in the User-Agent of every browser, and of desktop apps that embed one.
var browserProducts = []string{"Mozilla", "AppleWebKit", "Chrome", "Electron", "Safari"}

// appOf names the program that sent a request, without its version; "" if it does not say.
func appOf(r *http.Request) string {
	agent := r.UserAgent()
	switch {
	case mayBeOwnPage(r):
		return "web UI"
	case strings.HasPrefix(agent, "Mozilla/") && !strings.Contains(agent, "Electron/"):
		return "browser"
	case agent == "node": // the default of Node.js's fetch, which would read as one of the cluster's nodes
		return "Node.js"
	}
	for word := range strings.FieldsSeq(agent) {
		name, _, versioned := strings.Cut(word, "/")
		if !strings.HasPrefix(agent, "Mozilla/") || versioned && !slices.Contains(browserProducts, name) {
			return headerText(name, appNameBytes)
		}
	}
	return ""
}

// describeFailure adds what the owner needs to mend a request, but not the message, which could quote the prompt.
func describeFailure(r *RequestRecord, askedModel string, err error) {
	if r.Error = errorCode(r.Outcome, err); r.Error == "" {
		return
	}
	e := asError(err)
	if r.Model == "" {
		r.Refused.Model = headerText(askedModel, askedModelBytes)
	}
	path := strings.Split(e.Param, ".")
	r.Refused.Field = headerText(strings.Join(path[:min(len(path), fieldDepth)], "."), fieldBytes)
	if e.Code == contract.CodeContextExceeded { // another node's refusal arrives as text
		_, _ = fmt.Sscanf(e.Message, "prompt is too long: %d tokens > %d", &r.Refused.Tokens, &r.Refused.Context)
	}
}
