package models

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
)

// MaxSettingsBytes bounds the JSON encoding of a model's Settings.
const MaxSettingsBytes = 512 << 10

// Settings are the parts of an Ollama Modelfile that shape requests. They do not affect
// what the weights compute for given tokens, so Model.Digest does not cover them.
type Settings struct {
	System     string          `json:"system,omitempty"`
	Template   string          `json:"template,omitempty"`   // Go template
	Parameters json.RawMessage `json:"parameters,omitempty"` // object, like "options" of /api/chat
	Messages   json.RawMessage `json:"messages,omitempty"`   // array, like "messages" of /api/chat
	Renderer   string          `json:"renderer,omitempty"`   // Ollama's built-in replacement for Template
	Parser     string          `json:"parser,omitempty"`
}

// IsZero reports whether nothing is set.
func (s Settings) IsZero() bool {
	return s.System == "" && s.Template == "" && s.Renderer == "" && s.Parser == "" && len(s.Parameters)+len(s.Messages) == 0
}

func (s Settings) equal(other Settings) bool {
	a, _ := json.Marshal(s)
	b, _ := json.Marshal(other)
	return bytes.Equal(a, b)
}

func (s Settings) validate() error {
	if len(s.Parameters) > 0 && json.Unmarshal(s.Parameters, new(map[string]json.RawMessage)) != nil {
		return &RefError{Field: "parameters", Value: string(s.Parameters), Allowed: "expected a JSON object"}
	}
	if len(s.Messages) > 0 && json.Unmarshal(s.Messages, new([]struct{ Role, Content string })) != nil {
		return &RefError{Field: "messages", Value: string(s.Messages), Allowed: "expected a JSON array of objects with role and content"}
	}
	if text, _ := json.Marshal(s); len(text) > MaxSettingsBytes {
		return &RefError{Field: "settings", Value: fmt.Sprint(len(text), " bytes"), Allowed: "system, template, parameters and messages are limited to " + bytesText(MaxSettingsBytes) + " in total"}
	}
	return nil
}

// inherit fills what s leaves unset from base, as FROM does in a Modelfile: parameters
// merge by key, and everything else is replaced whole. Both must be valid.
func (s Settings) inherit(base Settings) Settings {
	if s.Template == "" { // an inherited renderer would hide a new template
		s.Template, s.Renderer = base.Template, cmp.Or(s.Renderer, base.Renderer)
	}
	s.System, s.Parser = cmp.Or(s.System, base.System), cmp.Or(s.Parser, base.Parser)
	if len(s.Messages) == 0 {
		s.Messages = base.Messages
	}
	merged := map[string]json.RawMessage{}
	for _, raw := range []json.RawMessage{base.Parameters, s.Parameters} {
		var parameters map[string]json.RawMessage
		if json.Unmarshal(raw, &parameters) == nil {
			maps.Copy(merged, parameters)
		}
	}
	if s.Parameters = nil; len(merged) > 0 {
		s.Parameters, _ = json.Marshal(merged)
	}
	return s
}
