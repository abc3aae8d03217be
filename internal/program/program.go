// Package program replaces a node's program: the signed orders of `tandem upgrade`, their files in
// the data directory, and the restart, with a trial of the new program and a return to the old one.
//
// The cluster secret is not enough to order an upgrade, because an admin key can read it. An order
// is signed with a key that never leaves its machine, and a node follows only the keys that its
// owner has allowed.
//
// An old and a new program work together here. So the file formats, the variables and the command
// `tandem upgrade prepare` must stay compatible.
package program

import (
	"context"
	"errors"
	"net"
)

// ErrRestart ends a node that is ready to try the program of its Attempt.
var ErrRestart = errors.New("the node has stopped for an upgrade")

// Start says why a process was started.
type Start int

// The kinds of starts.
const (
	ByOwner Start = iota
	// ForTrial is a new program that checks its health and exits. It gets no requests.
	ForTrial
	// AfterTrial is the program that goes on, the new or the old one. Clients are waiting for it.
	AfterTrial
)

// Running is the program of a node.
type Running interface {
	Version() string
	Start() Start
	// Listen opens the API's port, or takes it over from the process before.
	Listen(address string) (net.Listener, error)
	// Hold keeps that port open after the listener is closed, so that clients wait for the next process.
	Hold(net.Listener) error
	// Manual is how the owner installs a version if this program must not replace itself; else "".
	Manual(version string) string
	// Prepare checks that a file runs here as a version, and lets it install the engine that it
	// needs. backend is that of this node's engine, or "".
	Prepare(ctx context.Context, file, version, backend string) error
}

// Launched is a Running that a launcher has started.
type Launched interface {
	// Problem says what is wrong with the launcher, as a sentence that follows the node's name and
	// introduces the command that mends it. Both are "" if nothing is.
	Problem() (problem, command string)
}
