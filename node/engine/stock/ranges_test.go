package stock

import (
	"testing"

	"tandem/node/engine"
	"tandem/node/engine/stagetest"
	"tandem/node/models/gguf/gguftest"
)

func TestSharedPrefill(t *testing.T) {
	driver := openDriver(t)
	unified := func(o *engine.LoadOptions) { o.Unified, o.KVPool = true, 1024 }
	for name, c := range map[string]stagetest.Sharing{
		"dense":          {Model: gguftest.Deep("llama", 3), Cut: 1},
		"quantized rows": {Model: gguftest.Deep("qwen3", 3), Cut: 2, Options: func(o *engine.LoadOptions) { o.KVType = "q8_0" }},
		"experts":        {Model: gguftest.Deep("gpt-oss", 4), Cut: 1},
		"latent":         {Model: gguftest.DeepSeek2(), Cut: 1},
		"compact window": {Model: gguftest.Deep("gemma4", 6), Cut: 3, Options: func(o *engine.LoadOptions) { o.CompactWindow = true }},
		"hybrid":         {Model: gguftest.Deep("qwen35", 8), Cut: 5},
		"mamba layers":   {Model: gguftest.Deep("nemotron_h", 8), Cut: 4},
		"no attention":   {Model: gguftest.Mamba(), Cut: 1},
		"pool":           {Model: gguftest.Deep("llama", 3), Cut: 1, Options: unified},
		"shared rows":    {Model: gguftest.Named("gemma4-shared", 9), Cut: 6, Refused: true},
		"layer inputs":   {Model: gguftest.Named("gemma4-shared", 9), Cut: 3},
		"pooled window":  {Model: gguftest.Deep("gemma4", 6), Cut: 3, Options: unified},
		"pooled hybrid":  {Model: gguftest.Deep("qwen35", 8), Cut: 4, Options: unified},
		"mtp":            {Model: gguftest.Predicting("qwen35", 4, 1), Cut: 2, Options: func(o *engine.LoadOptions) { o.MTP, o.Rollback = o.Path, 3 }},
	} {
		t.Run(name, func(t *testing.T) { stagetest.RunSharing(t, driver, c) })
	}
}
