// Package llama is the engine's backend over llama.cpp: load a GGUF file, compute
// batches, sample, cut and share sequences of the KV cache. Scheduling,
// chat templates and files belong to others.
//
// llama.cpp comes with the Go module github.com/ollama/ollama, of which only the
// package with the C++ sources is imported. Its headers are out of reach, so
// abi.h repeats what is called; a test compares it with the originals. Go calls
// the functions of bridge.h only. They take no Go memory beyond a call, and turn
// C++ exceptions into errors, and so failed assertions during load, tokenising
// and sampling; a failed assertion in the midst of a computation ends the
// process, because nothing is known of the threads that took part in it.
//
// Load returns a model, which is an engine.Backend. Its owner's goroutine is the
// only one to use it, apart from Info, NewSampler and the Vocab. Calls block
// while llama.cpp computes; a Load ends early when its context does, a Decode
// does not. A model's one goroutine is its compute thread, which Close ends.
//
// The compute thread, sampling and the vocabulary are shared with the stock driver:
// see the packages in node/engine/internal.
//
// Errors to match: engine.ErrClosed, *engine.GrammarError, and
// the cause of the context given to Load.
//
// Start reading in llama.go and bridge.h.
package llama
