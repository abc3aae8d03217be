package routingtest

import (
	"fmt"
	"strings"
	"testing"

	"tandem/scheduler"
)

type failures struct {
	testing.TB
	text strings.Builder
}

func (f *failures) Errorf(format string, args ...any) { fmt.Fprintf(&f.text, format+"\n", args...) }

func TestCheckNamesUnfilledSignalsAndOutdatedReasons(t *testing.T) {
	var signals Signals
	signals.Record(scheduler.State{Nodes: []scheduler.Node{{Models: []scheduler.Model{{Slots: 1}}}}}, scheduler.Request{Queues: []scheduler.Queue{{Popular: 1}}})
	got := &failures{TB: t}
	signals.Check(got, Engines)
	for text, want := range map[string]bool{"Model.Running is never filled": true, "Queue.Popular is filled": true, "Model.Slots ": false} {
		if strings.Contains(got.text.String(), text) != want {
			t.Errorf("%q: want %t in\n%s", text, want, &got.text)
		}
	}
}
