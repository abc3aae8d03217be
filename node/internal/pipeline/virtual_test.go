package pipeline_test

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"reflect"
	"sync/atomic"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/internal/pipeline"
	"tandem/node/models/builtin"
)

// Tests of the control plane run in virtual time, with the fake engine and the shipped defaults.
// Those that call cluster have real sockets and engines, and test the arithmetic.

type (
	machine = *household.Machine
	house   = *household.House
	spec    = household.Spec
)

// oneSlot fixes the size of the KV cache, which the memory limits of tests are chosen for.
const oneSlot = " --ctx 1024 --parallel 1"

// machines starts n0, n1, ... with flags. Only the first has the model, named "big"; the built-in
// one is the default.
func machines(h house, model []byte, count int, flags string, changes ...func(*spec)) (all []machine) {
	for i := range count {
		s := spec{Name: fmt.Sprint("n", i), Flags: flags + " --model " + builtin.Name}
		if i == 0 {
			s.Flags += " --model " + h.WriteModel("big", model)
		}
		for _, change := range changes {
			change(&s)
		}
		all = append(all, h.Start(s))
	}
	h.Settle()
	return all
}

// configure adds a change of the configuration to those that a machine has.
func configure(s *spec, change func(*node.Config)) {
	earlier := s.Configure
	s.Configure = func(c *node.Config) {
		if earlier != nil {
			earlier(c)
		}
		change(c)
	}
}

// abrupt makes a shutdown end the running requests at once.
func abrupt(s *spec) { configure(s, func(c *node.Config) { c.DrainTime = time.Millisecond }) }

// logCounter counts a text in the logs of nodes.
type logCounter struct {
	atomic.Int32
	text string
}

func (c *logCounter) Write(line []byte) (int, error) {
	c.Add(int32(bytes.Count(line, []byte(c.text))))
	return len(line), nil
}

func (c *logCounter) watch(s *spec) {
	configure(s, func(config *node.Config) { config.LogOutput = io.MultiWriter(config.LogOutput, c) })
}

func story(t *testing.T, m machine, tokens int) *http.Response {
	t.Helper()
	return openStream(t, m.Client, m.URL, request("story", tokens, `,"stream":true`))
}

func post(t *testing.T, n api, path, body string) {
	t.Helper()
	if status, _, data := n.Post(path, body); status != http.StatusOK {
		t.Errorf("%s: %d %s", path, status, data)
	}
}

func sliceDir(m machine) string { return filepath.Join(m.DataDir(), "models", "slices") }

// manager reaches into a node, for what its API does not show.
func manager(m machine) *pipeline.Manager {
	return (*pipeline.Manager)(reflect.ValueOf(m.Node.Node).Elem().FieldByName("pipelines").UnsafePointer())
}

func noPipeline(s node.Status) bool { return len(s.Pipelines) == 0 }

func pipelineReady(s node.Status) bool {
	return len(s.Pipelines) == 1 && s.Pipelines[0].State == "ready"
}
