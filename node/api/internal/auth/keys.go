// Package auth decides who may use the HTTP API: keys with their scopes and rate limits, and
// without keys the allowed hosts and origins.
package auth

import (
	"net/http"
	"strings"
	"time"

	"tandem/internal/apikey"
	"tandem/node/internal/contract"
)

// Package apikey documents these.
type (
	Key       = apikey.Key
	KeyLimits = apikey.KeyLimits
	Scope     = apikey.Scope
)

// Limits and scopes of keys.
const (
	MaxKeys      = apikey.MaxKeys
	MinKey       = apikey.MinKey
	MaxKeyName   = apikey.MaxKeyName
	MaxKeyRate   = apikey.MaxKeyRate
	MaxKey       = apikey.MaxKey
	ScopeInfer   = apikey.ScopeInfer
	ScopeMetrics = apikey.ScopeMetrics
	ScopeAdmin   = apikey.ScopeAdmin
	ScopeModels  = apikey.ScopeModels
	ScopeAny     = apikey.ScopeAny
)

// ScopeOf is what a request needs. A route that is not named here needs ScopeAdmin, so
// a new one is closed until somebody opens it.
func ScopeOf(path string) Scope {
	switch path {
	case "/metrics":
		return ScopeMetrics
	case "/auth/key":
		return ScopeAny
	case "/api/pull", "/api/push", "/api/copy", "/api/create", "/api/delete",
		"/admin/models/fit", "/admin/models/search", "/admin/models/load", "/admin/models/pin", "/admin/models/unpin",
		"/admin/models/alias", "/admin/models/unalias", "/admin/models/trash", "/admin/models/restore",
		"/admin/cluster/spread", "/admin/cluster/withdraw":
		return ScopeModels
	case "/v2/rerank", "/rerank", "/reranking", "/tokenize", "/detokenize", "/props", "/api/chat", "/api/generate", "/api/embed", "/api/embeddings",
		"/api/tags", "/api/ps", "/api/show", "/api/version",
		"/chat/completions", "/chat/completions/input_tokens", "/responses", "/responses/input_tokens", "/models",
		"/completion", "/completions", "/infill", "/embedding", "/embeddings", "/apply-template":
		return ScopeInfer
	}
	if strings.HasPrefix(path, "/v1/") {
		return ScopeInfer
	}
	if strings.HasPrefix(path, "/api/blobs/") {
		return ScopeModels
	}
	return ScopeAdmin
}

func errScope(k *Caller, need Scope) *contract.Error {
	return &contract.Error{Status: http.StatusForbidden, Type: "permission_error", Code: "scope_missing",
		Message: "this API key is for " + k.scopes.String() + "; this route needs a key for " + need.String()}
}

var errRevoked = &contract.Error{Status: http.StatusUnauthorized, Type: "invalid_request_error", Code: "invalid_api_key",
	Message: "this API key was revoked; ask the owner of the cluster for another one"}

// KeyInfo is what administrators see of a key.
type KeyInfo struct {
	Name           string `json:"name"` // "" if it has none
	Fingerprint    string `json:"fingerprint"`
	Scopes         string `json:"scopes"`
	RequestsMinute int    `json:"requests_per_minute,omitempty"`
	TokensMinute   int    `json:"tokens_per_minute,omitempty"`
	Revoked        bool   `json:"revoked"`
	NoDiskCache    bool   `json:"no_disk_cache,omitempty"`
	Priority       int    `json:"priority,omitempty"` // -1: low; 1: high
	// ClientRevoked says that the client key derived from this one is revoked by its own fingerprint.
	ClientRevoked bool `json:"client_key_revoked,omitempty"`

	Source string   `json:"source"` // KeyFromSettings, KeyCreated, KeyOfNetwork or "peer"
	Usage  KeyUsage `json:"usage"`  // of all nodes; only in GET /admin/keys
}

// The sources of a key.
const (
	KeyFromSettings = "settings" // --api-key, or generated from the cluster secret
	KeyCreated      = "created"  // stored by the cluster
	KeyOfNetwork    = "network"  // no key, but --trust-network
	keyOfPeer       = "peer"     // from the settings of another node
)

// GeneratedName is the name of the key that nodes generate if they are given none.
const GeneratedName = "made"

// KeyUsage counts a key's requests that processed tokens.
type KeyUsage struct {
	Requests         int64     `json:"requests"`
	PromptTokens     int64     `json:"prompt_tokens"` // including cached ones
	CompletionTokens int64     `json:"completion_tokens"`
	LastUsed         time.Time `json:"last_used,omitzero"`
}
