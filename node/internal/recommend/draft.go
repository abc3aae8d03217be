package recommend

import (
	"tandem/node/engine"
	"tandem/node/models/gguf"
)

// drafts are the smallest models of families that have large dense members without a prediction head.
var drafts = []struct {
	architecture string
	vocab        int
	ref          string
}{
	{"llama", 128256, "llama3.2:1b"},
	{"qwen2", 151936, "qwen2.5:0.5b"},
	{"qwen3", 151936, "qwen3:0.6b"},
	{"gemma3", 262144, "gemma3:1b"},
}

// draftedParameters is the least size of a model that one of these costs at most a tenth of.
const draftedParameters = 12e9

// draftFor names a draft model for a large dense model, or returns "". A mixture of experts gains little, because
// each draft token reads other experts.
func draftFor(f *gguf.File) string {
	if f.HasMTP() || f.ExpertsUsed > 0 || f.Parameters < draftedParameters {
		return ""
	}
	for _, d := range drafts {
		if d.architecture == f.Architecture && engine.CheckDraftSize(f.VocabSize, d.vocab) == nil {
			return d.ref
		}
	}
	return ""
}
