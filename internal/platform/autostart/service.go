// Package autostart connects the program to the manager that runs it as a service.
package autostart

import (
	"context"

	"tandem/internal/platform"
)

// Name names the service for its manager.
const Name = platform.ServiceName

// Control is the service control manager of Windows. On other systems its methods fail.
// The service runs under a virtual account without privileges.
type Control struct{}

// State is what the service control manager knows of the service.
type State struct {
	Installed, AtBoot bool
	State             string // stopped, starting, running or stopping
	Program           string
	PID               int
}

// Run runs the work of a process that a service manager started. A request to stop ends
// the context. An error has the service restarted.
func Run(ctx context.Context, work func(context.Context) error) error {
	return runService(ctx, work)
}
