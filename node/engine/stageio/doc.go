// Package stageio moves activations into and out of llama.cpp for a pipeline stage. Both drivers
// use it, so it calls only public C functions, through pointers that the driver supplies.
//
// llama.cpp has no call that returns a layer's output. A Port reads it in the scheduler's
// evaluation callback and stops the graph there. The callback is C, because it runs for every
// graph node. The first stage reads embedding rows from disk; see package slice.
//
// A Port belongs to the goroutine that owns its model.
package stageio
