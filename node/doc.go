// Package node assembles one tandem node and runs requests on it.
//
// New (wiring.go) opens the data directory and connects the parts, which are the packages
// under node/internal. Run (node.go) opens the ports, serves until its context ends, lets
// running requests finish and frees everything in reverse order. Generate (request.go) is one
// request from top to bottom and the place to start reading.
//
// Only this package sees all parts, so it also composes the status and the load report.
// aliases.go exports what programs need of the parts. ARCHITECTURE.md has the map.
package node
