package api

import (
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"
)

// Anybody can send a request without a key, so the log gets at most refusalsMax lines in refusalPeriod.
const (
	refusalPeriod = time.Hour
	refusalsMax   = 32
	appNameBytes  = 40
)

// refusals are the lines that were logged in the current period.
type refusals struct {
	mu     sync.Mutex
	since  time.Time
	logged map[string]bool
}

func (r *refusals) isNew(line string, now time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.logged == nil || now.Sub(r.since).Abs() >= refusalPeriod {
		r.since = now
		r.logged = map[string]bool{}
	}
	if r.logged[line] || len(r.logged) == refusalsMax {
		return false
	}
	r.logged[line] = true
	return true
}

// logMissingKey tells the owner of a request without a known key, because many apps hide the 401.
func (s *Server) logMissingKey(r *http.Request) {
	why := "its API key is unknown"
	if r.Header.Get("Authorization")+r.Header.Get("X-Api-Key") == "" {
		if mayBeOwnPage(r) { // it asks for the key itself
			return
		}
		why = "it sent no API key"
	}
	app := "an app"
	if product, _, _ := strings.Cut(r.UserAgent(), " "); product != "" {
		app += " (" + headerText(product, appNameBytes) + ")"
	}
	from, _, _ := net.SplitHostPort(r.RemoteAddr)
	line := fmt.Sprintf("refused %s at %s, because %s", app, from, why)
	if s.refusals.isNew(line, s.cfg.Now()) {
		s.cfg.Logger.Warn(line, "remedy", "give it a key from `tandem keys create NAME`; if it has no field for one, use --trust-network")
	}
}

// mayBeOwnPage reports whether a request is from a browser, and not from another site or a desktop app.
func mayBeOwnPage(r *http.Request) bool {
	agent, origin := r.UserAgent(), r.Header.Get("Origin")
	isBrowser := strings.HasPrefix(agent, "Mozilla/") && !strings.Contains(agent, "Electron/")
	return isBrowser && (origin == "" || strings.HasSuffix(origin, "://"+r.Host))
}
