package cli

import (
	"fmt"
	"slices"
	"strings"
)

// ollamaSettings are the settings of Ollama's server that a node ignores, each with the flag that does
// its job. OLLAMA_MODELS is used, and OLLAMA_HOST is usually meant for clients.
var ollamaSettings = map[string]string{
	"OLLAMA_CONTEXT_LENGTH":    "ctx",
	"OLLAMA_KEEP_ALIVE":        "keep-alive",
	"OLLAMA_KV_CACHE_TYPE":     "kv-type",
	"OLLAMA_MAX_LOADED_MODELS": "max-models",
	"OLLAMA_MAX_QUEUE":         "queue",
	"OLLAMA_NUM_PARALLEL":      "parallel",
	"OLLAMA_ORIGINS":           "allow-origin",
}

// ignoredOllamaSettings has a sentence for each of them in an environment.
func ignoredOllamaSettings(environ []string) (notes []string) {
	for _, setting := range environ {
		name, value, _ := strings.Cut(setting, "=")
		if flag, ignored := ollamaSettings[name]; ignored && value != "" {
			notes = append(notes, fmt.Sprintf("%s is ignored; tandem's setting for that is --%s", name, flag))
		}
	}
	slices.Sort(notes)
	return notes
}
