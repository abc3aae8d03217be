//go:build unix

package platform

import (
	"context"
	"errors"
)

// The managers here stop a service by SIGTERM, and read its exit status.
func runService(ctx context.Context, work func(context.Context) error) error { return work(ctx) }

func (ServiceControl) Places() (programs, data, users string, err error) {
	return "", "", "", errors.ErrUnsupported
}
func (ServiceControl) Allowed() error               { return errors.ErrUnsupported }
func (ServiceControl) Share(string, bool) error     { return errors.ErrUnsupported }
func (ServiceControl) MakeDir(string, bool) error   { return errors.ErrUnsupported }
func (ServiceControl) Register(argv []string) error { return errors.ErrUnsupported }
func (ServiceControl) Start() error                 { return errors.ErrUnsupported }
func (ServiceControl) Stop() error                  { return errors.ErrUnsupported }
func (ServiceControl) Remove() error                { return errors.ErrUnsupported }
func (ServiceControl) Query() (ServiceState, error) { return ServiceState{}, errors.ErrUnsupported }
