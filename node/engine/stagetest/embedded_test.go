package stagetest

import (
	"os"
	"testing"

	"tandem/node/engine/llama"
)

func trainedModel(t testing.TB) string {
	path := os.Getenv("TANDEM_TEST_MODEL")
	if path == "" {
		t.Skip("TANDEM_TEST_MODEL names no GGUF file")
	}
	return path
}

func TestEmbedded(t *testing.T)             { Run(t, llama.Driver(), "qwen35", "qwen35moe") }
func TestEmbeddedTrainedModel(t *testing.T) { RunFile(t, llama.Driver(), trainedModel(t)) }
func BenchmarkEmbedded(b *testing.B)        { Overhead(b, llama.Driver(), trainedModel(b)) }
