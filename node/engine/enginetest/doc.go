// Package enginetest is a model for tests that needs no model file: a
// deterministic engine.Backend with a byte-level vocabulary and a simulated KV
// cache.
//
//	e := engine.New(enginetest.New(enginetest.Options{}), engine.Config{})
//
// Every KV row is a hash of its token, its position and all rows before it, and
// the next token is a hash of every row that the sequence holds. KV that is
// missing, stale, shifted, swapped or taken from another prompt therefore changes
// the text. Besides, a sampler knows the tokens that its sequence should hold and
// compares: a difference is a fault, and the token it yields is '#'. Tests call
// Faults at their end.
//
// Without a script the model babbles lower-case words, always the same after the
// same prompt at temperature 0; with Options.Script it says what the test wants.
// Grammars are checked by Options.Grammar and otherwise ignored.
//
// The text of a token is one byte; control tokens such as <|im_start|> have
// numbers from 256. Text round-trips through Tokenize and Piece, whatever bytes it
// has.
//
// # Split models
//
// Load makes the fake of any file that a node loads, also of the slice of a
// pipeline stage or a rank. A node splits models once it has both hooks:
//
//	c.LoadBackend = func(_ context.Context, lo llama.Options) (engine.Backend, error) {
//		return enginetest.Load(engine.LoadOptions(lo), o)
//	}
//	c.LoadExperts = func(path string) (engine.Experts, error) { return enginetest.LoadExperts(path, o) }
//
// The split model writes the text of the whole one. Activations, sums and KV that
// are wrong, or belong to another part, are a fault and change the text. A part
// takes its share of the layers, or of the group, of StepTime and TokenTime. A token
// has 8 activations and a step of a group one sum, whatever the model's size.
//
// The file decides how a model can be split. gguftest.Llama with enough Layers is a
// pipeline with --stages N, or when it exceeds one node's memory. With --stages 2
// or 3, gguftest.Divisible("llama") is a tensor group with --stage-mode tensor, and
// Divisible("qwen3moe") has expert helpers with --stage-mode experts.
//
// A Backend is owned by one engine, as the interface says, and reports concurrent
// use as a fault. Its inspecting methods (Held, Samplers, Steps, Faults) may
// be called from any goroutine.
package enginetest
