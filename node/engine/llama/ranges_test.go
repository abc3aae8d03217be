package llama

import (
	"testing"

	"tandem/node/engine"
	"tandem/node/engine/stagetest"
	"tandem/node/models/gguf/gguftest"
)

func TestSharedPrefill(t *testing.T) {
	for name, c := range map[string]stagetest.Sharing{
		"dense":          {Model: gguftest.Deep("llama", 3), Cut: 1},
		"last layer":     {Model: gguftest.Deep("qwen3", 3), Cut: 2, Options: func(o *engine.LoadOptions) { o.KVPool = 1024 }},
		"experts":        {Model: gguftest.Deep("gpt-oss", 4), Cut: 1},
		"compact window": {Model: gguftest.Deep("gemma3", 8), Cut: 6, Options: func(o *engine.LoadOptions) { o.CompactWindow = true }},
	} {
		t.Run(name, func(t *testing.T) { stagetest.RunSharing(t, Driver(), c) })
	}
}
