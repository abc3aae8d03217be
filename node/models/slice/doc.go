// Package slice cuts a model into ranges of layers that llama.cpp loads as pipeline stages.
// Describe says where a model may be cut, NewPlan which bytes make up a slice. Copying them
// is left to the model store.
//
// A slice is a directory:
//
//	layers.gguf     the layers, renumbered from 0; in the last stage also the output head
//	vocab.gguf      before the last stage: the tokenizer; in the first also the token embeddings
//	mtp.gguf        in the last stage: the multi-token prediction head, if the model has one
//	adapter-N.gguf  the part of each LoRA adapter that applies to these layers
//	slice.json      the Index, written last
//
// A sparse slice has the model's own files instead, with holes for the tensors of other stages. The stock engine
// runs it by cutting the graph of the whole model, which needs none of this package's tables.
//
// The slice of a Rank has all layers, each with a share of its heads and columns. Its files are
// those of a first stage, or for the last rank of a last one. An expert helper has only
// layers.gguf, with nothing but experts.
//
// llama.cpp requires an embedding table and an output head in every model, and reserves logits
// for every token whose output is wanted. Before the last stage, layers.gguf therefore has a
// placeholder vocabulary of StubTokens tokens, which makes all three negligible.
package slice
