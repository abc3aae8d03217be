package api

import (
	"context"
	"encoding/json"
)

// ModelSettings are the parts of an Ollama Modelfile that shape requests.
type ModelSettings struct {
	System     string
	Template   string          // Go template
	Parameters json.RawMessage // object, like "options" of /api/chat; may be empty
	Messages   json.RawMessage // array, like "messages" of /api/chat; may be empty
	Renderer   string
	Parser     string
}

// SettingsLibrary is a Library whose models can have settings.
type SettingsLibrary interface {
	// Settings returns those of a model on any node. It is cheap enough for every request.
	Settings(ctx context.Context, model string) (ModelSettings, error)
}
