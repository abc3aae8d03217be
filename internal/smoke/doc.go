// Package smoke tests the real binary: two processes on loopback serve the built-in model.
//
// The test runs the binary that NODE_BINARY names by its absolute path, or else builds one.
// It needs neither a network nor root, and may run beside other nodes.
package smoke
