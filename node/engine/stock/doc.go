// Package stock is the engine.Driver for unmodified llama.cpp shared libraries. A failed
// assertion or a GPU fault in them ends the process, so a node uses it only in a worker.
//
// Functions are bound at run time with purego (library.go), and structs are declared in
// abi.h. yzma is not used because importing it makes every command panic at start-up on a
// machine without libffi.
//
// llama.cpp's API moves only whole sequences. To move blocks, this package finds the KV
// tensors in the compute graph (tensors.go), copies rows to and from them (kv.go), and then
// declares the cells as used by loading a state without its rows (cells.go). Every load
// checks that this restores a sequence exactly (check.go). Otherwise it saves whole sequences (whole.go).
//
// It runs llama.cpp 0.7 to 1.x. The layouts of the structs are confirmed by probing (params.go,
// build.go), and each use of internals can be turned off (Options).
package stock
