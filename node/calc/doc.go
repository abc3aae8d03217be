// Package calc answers "what would it take" without running anything: the bytes of KV
// that a model keeps for a token, how long they take over a wire and from which prompt
// on that is faster than computing, whether weights, KV and buffers fit into a box, and
// what each way to spread a model over boxes sends, and so which one to choose.
//
// Nouns: a Model is a list of layers with what each keeps, from the header of a GGUF
// (FromGGUF) or a config.json of Hugging Face (FromConfig); a Question is what is asked
// of it; Answer gives a Report.
//
// Two figures of KV stand side by side wherever they differ. The first is that of the
// formula: layers with a window keep the window, latent attention keeps one latent.
// The second is what this program's engine keeps and moves: all rows of windowed
// layers, so that any prefix can be reused, and with latent attention the latent once
// as keys and once as values.
//
// The package is pure: no clock, no goroutine, no I/O. What it is told of links and
// rates is measured or assumed by its callers; where it brings figures of its own
// (efficiencies of links), each carries its basis. What a config.json says that would
// change an answer and is not understood is refused by name, as a *FieldError.
//
// # Formulas
//
// KV values per token and layer, with their sources on arXiv:
//
//	MHA        2 × heads × head size                   1706.03762
//	MQA        2 × head size                           1911.02150
//	GQA        2 × KV heads × head size                2305.13245
//	MLA        latent rank + rotary part of a key      2405.04434
//	window     as above, for the window's tokens only  2004.05150
//	recurrent  none, but a fixed state per sequence    2312.00752
//
// The results match table 1 of 2505.09343 (DeepSeek-V3, Qwen2.5-72B, Llama-3.1-405B), and table 1 of
// 2403.19887 (Llama-2-7B, Mixtral, Jamba).
//
// Bytes per node and token, and sequential messages of half a round trip each, with h = width × 2 bytes,
// n nodes, L layers, and E expert layers that use k experts:
//
//	pipeline  h                     n            1811.06965
//	tensor    2L × 2(n−1)/n × h     2L × 2(n−1)  1909.08053, with ring all-reduce
//	expert    2E × k × (n−1)/n × h  2E           2006.16668; an upper bound
package calc
