package gguf

import (
	"fmt"
	"slices"
	"strings"
)

// assistantSuffix ends the architecture of an MTP head that is always a file of its own, as Gemma 4's.
const assistantSuffix = "-assistant"

// HasMTP reports whether the file ends with multi-token prediction (MTP) layers, of which the first is
// used for drafts. Some files declare one and lack its tensors. Whether an engine can run it shows
// when it is loaded.
func (f *File) HasMTP() bool {
	arch := f.Text("general.architecture")
	blocks, _ := f.Uint(arch + ".block_count")
	heads, _ := f.Uint(arch + ".nextn_predict_layers")
	projection := fmt.Sprintf("blk.%d.nextn.eh_proj.weight", blocks-heads)
	return heads > 0 && slices.ContainsFunc(f.Tensors, func(t Tensor) bool { return t.Name == projection })
}

// IsDrafter reports whether the file only drafts tokens for another model, and cannot answer alone.
// Besides MTP heads, those are the models that read the layers of a target.
func (f *File) IsDrafter() bool {
	arch := f.Text("general.architecture")
	readsTarget := f.Metadata[arch+".target_layers"] != nil || f.Metadata[arch+".target_hidden_size"] != nil
	return f.IsMTP() || readsTarget || arch == "eagle3" || arch == "dflash"
}

// IsMTP reports whether the file is only the multi-token prediction head of another model.
func (f *File) IsMTP() bool {
	trunk := slices.ContainsFunc(f.Tensors, func(t Tensor) bool { return strings.HasPrefix(t.Name, "blk.0.") })
	return strings.HasSuffix(f.Text("general.architecture"), assistantSuffix) || !trunk && !f.isShard() && f.HasMTP()
}

// CheckMTP checks that a file for which IsMTP holds fits the model f. The rest of it is checked
// by llama.cpp, in the worker process.
func (f *File) CheckMTP(head *File) error {
	const remedy = "use the MTP file published with the model"
	arch := head.Text("general.architecture")
	key := arch + ".embedding_length"
	if strings.HasSuffix(arch, assistantSuffix) {
		key += "_out"
	}
	width, _ := head.Uint(key)
	tokens, _ := head.Metadata["tokenizer.ggml.tokens"].(Array)
	switch {
	case strings.TrimSuffix(arch, assistantSuffix) != f.Architecture:
		return refuse("MTP head: general.architecture", "is %s, but the model's is %s; %s", quote(arch), quote(f.Architecture), remedy)
	case width != uint64(f.Embedding):
		return refuse("MTP head: "+key, "is %d, but the model's embedding length is %d; %s", width, f.Embedding, remedy)
	case tokens.Len != f.VocabSize:
		return refuse("MTP head: tokenizer.ggml.tokens", "has %d tokens, but the model has %d; %s", tokens.Len, f.VocabSize, remedy)
	}
	return nil
}
