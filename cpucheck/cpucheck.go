// Package cpucheck ends the process with an explanation if the CPU lacks an instruction set
// that the C code was compiled for. Importing it is enough.
//
// The check is a C constructor, because llama.cpp's static initializers run before Go's.
package cpucheck

import "C"
