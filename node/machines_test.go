package node_test

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/engine/enginetest"
	"tandem/node/models/gguf"
)

// testNode is a *nodetest.Node on real sockets or a *household.Machine in virtual time.
type testNode interface {
	ID() string
	Addr() string
	Status(context.Context) any
	Get(path string) (int, string)
	Post(path, body string) (int, http.Header, string)
	Until(what string, holds func(node.Status) bool)
	HoldEngine(ctx context.Context, model string) (release func(), err error)
	PendingTurns() int
}

func clientOf(n testNode) *http.Client {
	if m, virtual := n.(*household.Machine); virtual {
		return m.Client
	}
	return http.DefaultClient
}

// beginPost returns the response to a POST when its header has arrived.
func beginPost(ctx context.Context, n testNode, path, body string) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+n.Addr()+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	return clientOf(n).Do(req)
}

// tinySpec is a machine whose default model is nodetest.Model.
func tinySpec(h *household.House, o enginetest.Options, flags string) household.Spec {
	return household.Spec{Engine: o, Flags: "--model " + h.Tiny + " " + flags}
}

// modelFlag writes a model, and returns the flag that serves it.
func modelFlag(t *testing.T, h *household.House, name string, w *gguf.Writer) string {
	t.Helper()
	file, err := w.Bytes()
	if err != nil {
		t.Fatal(err)
	}
	return " --model " + h.WriteModel(name, file) + " "
}

// startMachines starts n1, n2, ... and waits until they have settled.
func startMachines(h *household.House, specs ...household.Spec) []*household.Machine {
	var all []*household.Machine
	for i, spec := range specs {
		all = append(all, startNamed(h, fmt.Sprint("n", i+1), spec))
	}
	h.Settle()
	return all
}

func startNamed(h *household.House, name string, spec household.Spec) *household.Machine {
	spec.Name = name
	return h.Start(spec)
}

// startReference starts a fast node outside the cluster, whose responses are the expected ones.
func startReference(h *household.House) *household.Machine {
	spec := tinySpec(h, enginetest.Options{StepTime: time.Microsecond}, "")
	spec.Alone = true
	return startNamed(h, "reference", spec)
}

// referenceStream is what a node outside the cluster streams.
func referenceStream(t *testing.T, h *household.House, content, more string) streamed {
	t.Helper()
	n := startReference(h)
	defer n.Shutdown()
	return read(t, openChat(t, t.Context(), n, content, more), nil)
}

// startAgain starts a stopped machine and waits for its default model.
func startAgain(m *household.Machine) {
	m.Start()
	m.AwaitReady()
}

// untilWithin is Until for a condition that takes up to limit, plus the usual patience.
func untilWithin(n testNode, limit time.Duration, what string, holds func(node.Status) bool) {
	for end := time.Now().Add(limit); time.Now().Before(end); time.Sleep(time.Second) {
		if holds(layoutStatus(n)) {
			return
		}
	}
	n.Until(what, holds)
}
