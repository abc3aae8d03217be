// Package safetensors turns a model as Hugging Face's libraries save it (config.json,
// tokenizer.json, weights in safetensors files) into a GGUF.
//
// A Model is what Read makes of the small files: it knows every key and tensor of the
// GGUF before any weights are here, and has been checked as a GGUF is. Write then
// streams the weights through, some megabytes at a time. The same files give the same
// bytes on every machine, for nodes know models by the digest of the file: nothing of
// the machine, the path or the time goes into it.
//
// What is not understood is refused, by name. A computation that llama.cpp would do in
// another way, or a tokenizer that it does not split text like, would answer, and
// nobody would see that the answers are worse than the model's. What is compared with is
// the code of the transformers library: it reads the keys of config.json that config.go
// reads, and ignores others, so those are ignored here, too.
//
// Start reading at model.go. config.go and classes.go have the architectures that generate,
// encoder.go BERT, tokenizer.go and its neighbours the vocabulary, weights.go the tensors and file.go their files. The
// package starts no goroutine and opens no file. An *Error refuses a file; others come
// from the readers and from the writer.
package safetensors
