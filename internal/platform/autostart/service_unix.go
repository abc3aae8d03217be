//go:build unix

package autostart

import (
	"context"
	"errors"
)

// The managers here stop a service by SIGTERM, and read its exit status.
func runService(ctx context.Context, work func(context.Context) error) error { return work(ctx) }

func (Control) Places() (programs, data, users string, err error) {
	return "", "", "", errors.ErrUnsupported
}
func (Control) Allowed() error               { return errors.ErrUnsupported }
func (Control) Share(string, bool) error     { return errors.ErrUnsupported }
func (Control) MakeDir(string, bool) error   { return errors.ErrUnsupported }
func (Control) Register(argv []string) error { return errors.ErrUnsupported }
func (Control) Start() error                 { return errors.ErrUnsupported }
func (Control) Stop() error                  { return errors.ErrUnsupported }
func (Control) Remove() error                { return errors.ErrUnsupported }
func (Control) Query() (State, error)        { return State{}, errors.ErrUnsupported }
