// Package apikey reads API keys as the settings write them, with their scopes and limits.
package apikey

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"tandem/internal/clip"
)

// Limits on API keys.
const (
	// MaxKeys in one node's settings, and again of created keys; each request is compared with all of them.
	MaxKeys = 256
	// MinKey and MaxKey are the lengths of a key.
	MinKey = 8
	MaxKey = 512
	// MaxKeyName is the longest name of a key.
	MaxKeyName = 63
	// MaxKeyRate is the largest number of requests or tokens a minute that a key may be
	// limited to; a larger one limits nothing.
	MaxKeyRate = 1_000_000_000
)

// Scope is a set of what a key may be used for.
type Scope uint8

// The scopes. ScopeAdmin has ScopeMetrics and ScopeModels in it.
const (
	ScopeInfer   Scope = 1 << iota // generate, embed, rank, tokenise, list models
	ScopeMetrics                   // read /metrics
	ScopeAdmin                     // everything else: state, events, KV, keys, the cluster
	ScopeModels                    // pull, create, copy, delete, load and pin models

	scopeAll = ScopeInfer | ScopeMetrics | ScopeAdmin
	// ScopeAny is what a route needs that every key may call.
	ScopeAny = scopeAll | ScopeModels

	withinAdmin = ScopeMetrics | ScopeModels
)

type namedScope struct {
	name  string
	scope Scope
}

var scopeNames = []namedScope{{"infer", ScopeInfer}, {"models", ScopeModels}, {"metrics", ScopeMetrics}, {"admin", ScopeAdmin}}

// String is the scopes by name, as ParseKey reads them: without those that admin includes.
func (s Scope) String() string {
	var out []string
	for _, n := range scopeNames {
		if s&n.scope != 0 && !(n.scope&withinAdmin != 0 && s&ScopeAdmin != 0) {
			out = append(out, n.name)
		}
	}
	return strings.Join(out, "+")
}

// Effective adds the scopes that admin includes.
func Effective(s Scope) Scope {
	if s&ScopeAdmin != 0 {
		return s | withinAdmin
	}
	return s
}

// Names lists the scopes, with those that admin includes.
func (s Scope) Names() (names []string) {
	for _, n := range scopeNames {
		if Effective(s)&n.scope != 0 {
			names = append(names, n.name)
		}
	}
	return names
}

// KeyLimits bounds what a key may ask of one node in a minute; 0 is no bound.
type KeyLimits struct {
	Requests int // generations, embeddings and rankings
	Tokens   int // of their prompts, cached ones included, and answers
}

// Key is an API key. Keys with the same name belong to one tenant, so a key can be
// replaced without losing what was cached for it.
type Key struct {
	Name   string // "": the tenant is made from the secret
	Secret string
	Scopes Scope // 0: all
	Limits KeyLimits
	// NoDiskCache sets Request.NoDiskCache on every request made with the key.
	NoDiskCache bool
	// Priority is that of its requests in queues: -1 (low), 0 or 1 (high).
	Priority int
}

// ParseKey reads KEY, NAME=KEY or NAME:WHAT[:WHAT...]=KEY, where WHAT is a list of
// scopes (infer+metrics), requests a minute (60rpm), tokens a minute (20000tpm), a
// priority (high, low) or nodisk. Errors do not hold the key.
func ParseKey(text string) (Key, error) {
	k := Key{Secret: text}
	// Base64 padding at the end of a bare key is not taken for a name.
	if head, secret, found := strings.Cut(text, "="); found && strings.Trim(secret, "=") != "" {
		name, what, more := strings.Cut(head, ":")
		if ValidName(name) {
			k.Name, k.Secret = name, secret
			if more {
				if err := ParseTerms(&k, what); err != nil {
					return Key{}, fmt.Errorf("key %s: %w", name, err)
				}
			}
		}
	}
	if len(k.Secret) < MinKey || len(k.Secret) > MaxKey {
		return Key{}, fmt.Errorf("has %d characters", len(k.Secret))
	}
	for _, r := range k.Secret {
		if r <= ' ' || r >= 0x7f {
			return Key{}, errors.New("has a blank or an unprintable character")
		}
	}
	return k, nil
}

var priorities = map[string]int{"low": -1, "high": 1}

// ParseTerms applies the part of ParseKey's text that follows the name.
func ParseTerms(k *Key, what string) error {
	for term := range strings.SplitSeq(what, ":") {
		if term == "nodisk" {
			k.NoDiskCache = true
			continue
		}
		if priority, ok := priorities[term]; ok {
			if k.Priority == -priority {
				return errors.New("has both priorities, high and low")
			}
			k.Priority = priority
			continue
		}
		if digits, ok := strings.CutSuffix(term, "rpm"); ok {
			if err := rate(digits, "rpm", &k.Limits.Requests); err != nil {
				return err
			}
			continue
		}
		if digits, ok := strings.CutSuffix(term, "tpm"); ok {
			if err := rate(digits, "tpm", &k.Limits.Tokens); err != nil {
				return err
			}
			continue
		}
		for name := range strings.SplitSeq(term, "+") {
			i := slices.IndexFunc(scopeNames, func(n namedScope) bool { return n.name == name })
			if i < 0 {
				return fmt.Errorf("%q is neither a scope, a limit nor a priority", clip.Text(name, 40))
			}
			if k.Scopes |= scopeNames[i].scope; k.Scopes&ScopeAdmin != 0 {
				k.Scopes |= ScopeMetrics
			}
		}
	}
	return nil
}

func rate(digits, unit string, into *int) error {
	n, err := strconv.Atoi(digits)
	if err != nil || n < 1 || n > MaxKeyRate {
		return fmt.Errorf("%s%s is not 1 to %d%s", strconv.Quote(clip.Text(digits, 20)), unit, MaxKeyRate, unit)
	}
	*into = n
	return nil
}

// ValidName reports whether a text can be the name or the fingerprint of a key.
func ValidName(name string) bool {
	if name == "" || len(name) > MaxKeyName {
		return false
	}
	return !strings.ContainsFunc(name, func(r rune) bool {
		return !(r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || r == '-' || r == '.' || r == '_')
	})
}

// Fingerprint names a key without telling it: 16 hexadecimal digits.
func (k Key) Fingerprint() string {
	sum := sha256.Sum256([]byte("tandem key fingerprint\x00" + k.Secret))
	return hex.EncodeToString(sum[:8])
}

// ScopesOf returns the scopes that a key has.
func ScopesOf(k Key) Scope {
	if k.Scopes == 0 {
		return scopeAll
	}
	return k.Scopes
}

// Label is what logs call the key: its name, or its fingerprint if it has none.
func (k Key) Label() string {
	if k.Name != "" {
		return k.Name
	}
	return k.Fingerprint()
}

// Tenant is Request.Tenant of the key's requests, and the salt of what is cached for them.
// Name and secret are tagged, so that a name cannot stand for another key's secret.
func (k Key) Tenant() string {
	text := "tandem tenant by name\x00" + k.Name
	if k.Name == "" {
		text = "tandem tenant by secret\x00" + k.Secret
	}
	sum := sha256.Sum256([]byte(text))
	return hex.EncodeToString(sum[:16])
}

// Record is the stored form of a named key: "NAME:OPTIONS FINGERPRINT SHA256". Generated keys
// have 130 random bits, so a slow hash would add nothing.
func (k Key) Record() string {
	k.Scopes = ScopesOf(k)
	return Record(k, k.Fingerprint(), sha256.Sum256([]byte(k.Secret)))
}

// Record is Key.Record for a key whose secret is not known. Its Scopes must be set.
func Record(k Key, fingerprint string, hash [sha256.Size]byte) string {
	terms := []string{k.Name, k.Scopes.String()}
	if k.Limits.Requests > 0 {
		terms = append(terms, fmt.Sprintf("%drpm", k.Limits.Requests))
	}
	if k.Limits.Tokens > 0 {
		terms = append(terms, fmt.Sprintf("%dtpm", k.Limits.Tokens))
	}
	for name, priority := range priorities {
		if k.Priority == priority {
			terms = append(terms, name)
		}
	}
	if k.NoDiskCache {
		terms = append(terms, "nodisk")
	}
	return fmt.Sprintf("%s %s %x", strings.Join(terms, ":"), fingerprint, hash)
}
