package api

import (
	"time"

	"tandem/internal/apikey"
	"tandem/node/api/internal/auth"
	"tandem/node/internal/contract"
)

// Requests, output, errors and records; package contract documents them.
type (
	Accepted        = contract.Accepted
	Delta           = contract.Delta
	EmbedRequest    = contract.EmbedRequest
	EmbedResult     = contract.EmbedResult
	Emptied         = contract.Emptied
	Error           = contract.Error
	Finish          = contract.Finish
	Format          = contract.Format
	Freed           = contract.Freed
	Image           = contract.Image
	InfillFile      = contract.InfillFile
	Intervals       = contract.Intervals
	Model           = contract.Model
	Outcome         = contract.Outcome
	Pipeline        = contract.Pipeline
	Prompt          = contract.Prompt
	Removal         = contract.Removal
	Request         = contract.Request
	RequestRecord   = contract.RequestRecord
	RerankRequest   = contract.RerankRequest
	Placed          = contract.Placed
	RerankResult    = contract.RerankResult
	Result          = contract.Result
	Sampling        = contract.Sampling
	Sink            = contract.Sink
	Stage           = contract.Stage
	TextToken       = contract.TextToken
	TokenLogprob    = contract.TokenLogprob
	TokenizeOptions = contract.TokenizeOptions
	ToolCallDelta   = contract.ToolCallDelta
	Trash           = contract.Trash
	Trashed         = contract.Trashed
	Usage           = contract.Usage
	Vectors         = contract.Vectors
)

// Constants of those types.
const (
	ImageMarkerLen    = contract.ImageMarkerLen
	ImageMarkerPrefix = contract.ImageMarkerPrefix
	MaxRecentRequests = contract.MaxRecentRequests
	VisionCapability  = contract.VisionCapability
)

// BadRequest is a 400 that names the field at fault.
func BadRequest(param, format string, args ...any) *Error {
	return contract.BadRequest(param, format, args...)
}

// NotFound is a 404 for a model.
func NotFound(model string) *Error { return contract.NotFound(model) }

// ContextExceeded is the 400 for a prompt that does not fit.
func ContextExceeded(tokens, limit int) *Error { return contract.ContextExceeded(tokens, limit) }

// Busy is a 429 or 503 with the time after which a retry makes sense.
func Busy(status int, retry time.Duration, format string, args ...any) *Error {
	return contract.Busy(status, retry, format, args...)
}

// IntervalBounds are the upper bounds of the buckets of Intervals.
func IntervalBounds() []time.Duration { return contract.IntervalBounds() }

// API keys; package auth documents them.
type (
	Key       = auth.Key
	KeyInfo   = auth.KeyInfo
	KeyLimits = auth.KeyLimits
	KeyUsage  = auth.KeyUsage
	Scope     = auth.Scope
)

// Limits and scopes of API keys.
const (
	MaxKeys      = auth.MaxKeys
	MinKey       = auth.MinKey
	MaxKey       = auth.MaxKey
	MaxKeyName   = auth.MaxKeyName
	MaxKeyRate   = auth.MaxKeyRate
	ScopeInfer   = auth.ScopeInfer
	ScopeMetrics = auth.ScopeMetrics
	ScopeAdmin   = auth.ScopeAdmin
	ScopeModels  = auth.ScopeModels
)

// The values of KeyInfo.Source, and the name of the key that nodes generate.
const (
	KeyFromSettings  = auth.KeyFromSettings
	KeyCreated       = auth.KeyCreated
	KeyOfNetwork     = auth.KeyOfNetwork
	GeneratedKeyName = auth.GeneratedName
)

// ParseKey reads KEY, NAME=KEY or NAME:WHAT[:WHAT...]=KEY, as --api-key takes them.
func ParseKey(text string) (Key, error) { return apikey.ParseKey(text) }
