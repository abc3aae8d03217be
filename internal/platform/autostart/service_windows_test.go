package autostart

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"golang.org/x/sys/windows/svc"
)

func TestServiceReportsProgressWhileItDrains(t *testing.T) {
	for _, command := range []svc.Cmd{svc.Stop, svc.PreShutdown} {
		synctest.Test(t, func(t *testing.T) {
			requests, report, drained, code := make(chan svc.ChangeRequest), make(chan svc.Status), make(chan struct{}), make(chan uint32)
			go func() {
				_, c := serviceHandler{t.Context(), func(ctx context.Context) error {
					<-ctx.Done()
					<-drained
					return errors.New("a request was cut off")
				}}.Execute(nil, requests, report)
				code <- c
			}()
			if s := <-report; s.State != svc.Running {
				t.Errorf("at first %+v", s)
			}
			requests <- svc.ChangeRequest{Cmd: command}
			for i := range uint32(60) {
				if s := <-report; s.State != svc.StopPending || s.CheckPoint != i+1 || s.WaitHint == 0 {
					t.Errorf("report %d: %+v", i, s)
				}
			}
			close(drained)
			if c := <-code; c != 0 {
				t.Errorf("code %d restarts a service that was stopped", c)
			}
		})
	}
}

func TestServiceThatFailsIsRestarted(t *testing.T) {
	h := serviceHandler{t.Context(), func(context.Context) error { return errors.New("the port is taken") }}
	if own, code := h.Execute(nil, nil, make(chan svc.Status, 1)); !own || code == 0 {
		t.Errorf("code %d", code)
	}
}
