package platform

import "context"

// ServiceName names the service for its manager.
const ServiceName = "tandem"

// ServiceControl is the service control manager of Windows. On other systems its methods fail.
// The service runs under a virtual account without privileges.
type ServiceControl struct{}

// ServiceState is what the service control manager knows of the service.
type ServiceState struct {
	Installed, AtBoot bool
	State             string // stopped, starting, running or stopping
	Program           string
	PID               int
}

// RunService runs the work of a process that a service manager started. A request to stop ends
// the context. An error has the service restarted.
func RunService(ctx context.Context, work func(context.Context) error) error {
	return runService(ctx, work)
}
