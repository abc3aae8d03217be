package library

import (
	"errors"
	"log/slog"
	"net/http"
	"strings"
	"testing"

	"tandem/cluster/quorum"
	"tandem/node/api"
	"tandem/node/internal/config"
	"tandem/node/internal/mesh"
	"tandem/node/internal/proc"
	"tandem/node/internal/rpc"
)

// TestAgreedMeanwhile: what the nodes agree on while this one gets a model is
// seen when that ends.
func TestAgreedMeanwhile(t *testing.T) {
	id := "0123456789abcdef0123456789abcdef"
	given := quorum.Assignment{Model: "m", Digest: "d", All: true, Since: 1}
	again := quorum.Assignment{Model: "m", Digest: "e", All: true, Since: 3}
	failed := errors.New("the disk is full")
	for _, test := range []struct {
		name     string
		agreed   []quorum.Assignment // meanwhile; none: it is taken back
		err      error
		due      string // afterwards
		problems int
	}{
		{"nothing", []quorum.Assignment{given}, nil, "", 0},
		{"nothing, and it failed", []quorum.Assignment{given}, failed, "get", 1},
		{"taken back", nil, nil, "", 0},
		{"taken back, and it failed", nil, failed, "", 0},
		{"a newer file", []quorum.Assignment{again}, nil, "get", 0},
	} {
		t.Run(test.name, func(t *testing.T) {
			f := openReconciler(&Library{env: &proc.Env{ID: id, Log: slog.New(slog.DiscardHandler), Config: config.Config{DataDir: t.TempDir()}}})
			agree := func(changes uint64, all ...quorum.Assignment) {
				s := quorum.State{ClusterID: "c", Changes: changes, Assignments: map[string]quorum.Assignment{}}
				for _, a := range all {
					s.Assignments[a.Model] = a
				}
				f.Apply(s)
			}
			agree(1, given)
			name, a := f.next()
			if name != "m" || a.Digest != "d" {
				t.Fatalf("due: %q, %+v", name, a)
			}
			agree(3, test.agreed...)
			problem := f.ended(a, test.err)

			due := ""
			if f.Due() != "" {
				due = "get"
			}
			if due != test.due || (problem != nil) != (test.problems > 0) {
				t.Errorf("due %q, problem %v; want %q, %d", due, problem, test.due, test.problems)
			}
		})
	}
}

// TestDeletedBeforeItCame: a model that could not be got yet, and that somebody deletes,
// is not got later.
func TestDeletedBeforeItCame(t *testing.T) {
	f := openReconciler(&Library{env: &proc.Env{ID: "0123456789abcdef0123456789abcdef", Log: slog.New(slog.DiscardHandler), Config: config.Config{DataDir: t.TempDir()}}})
	given := quorum.Assignment{Model: "m", Digest: "d", All: true, Since: 1}
	f.Apply(quorum.State{ClusterID: "c", Changes: 1, Assignments: map[string]quorum.Assignment{"m": given}})
	f.ended(given, errNoHolder)
	f.deleted("m")
	if name := f.Due(); name != "" || len(f.Problems()) != 0 {
		t.Errorf("due: %q; %q", name, f.Problems())
	}
}

// TestAgreedInAnotherCluster: what a node did for its former cluster says nothing of a newer
// file that the present one gives to it, though both may count it alike.
func TestAgreedInAnotherCluster(t *testing.T) {
	f := openReconciler(&Library{env: &proc.Env{ID: "0123456789abcdef0123456789abcdef", Log: slog.New(slog.DiscardHandler), Config: config.Config{DataDir: t.TempDir()}}})
	given := quorum.Assignment{Model: "m", Digest: "d", All: true, Since: 3}
	agree := func(cluster string) {
		f.Apply(quorum.State{ClusterID: cluster, Changes: 3, Assignments: map[string]quorum.Assignment{"m": given}})
	}
	agree("former")
	f.ended(given, nil)
	agree("present")
	if name := f.Due(); name != "" {
		t.Errorf("%s is here, and would be got again", name)
	}
	given.Digest = "e"
	agree("third")
	if name, a := f.next(); name != "m" || a.Digest != "e" {
		t.Errorf("due: %q, %+v", name, a)
	}
}

// TestRecoveredTwice: of two nodes that were each made a cluster of one, one gives way. An
// assignment that the other one lacks is forgotten, and orders nothing.
func TestRecoveredTwice(t *testing.T) {
	for _, test := range []struct {
		name, before, now string
		related           bool // they have one history
	}{
		{"one history", "t", "t", true},
		{"two", "t", "u", false},
		{"of an older version", "", "t", true},
	} {
		t.Run(test.name, func(t *testing.T) {
			n := &Library{env: &proc.Env{ID: "0123456789abcdef0123456789abcdef", Log: slog.New(slog.DiscardHandler), Config: config.Config{DataDir: t.TempDir()}}}
			f := openReconciler(n)
			given := quorum.Assignment{Model: "m", Digest: "d", All: true, Since: 3}
			before := quorum.State{ClusterID: "c", Generation: 2, Tag: test.before, Changes: 9, Assignments: map[string]quorum.Assignment{"m": given}}
			f.Apply(before)
			f.ended(given, nil)
			now := quorum.State{ClusterID: "c", Generation: 2, Tag: test.now, Changes: 10}
			f.Apply(now)
			if due := f.Due(); due != "" || len(f.mu.Models) > 0 {
				t.Errorf("a missing assignment leaves work: %q, %v", due, f.mu.Models)
			}
			if now.Changes = 1; mesh.RevisionOf(now).AtLeast(mesh.RevisionOf(before)) == test.related {
				t.Error("fewer changes count only within one history")
			}
		})
	}
}

// TestModelThatComes: who asks for the model that the start is getting is told so, by
// whatever name that finds it later.
func TestModelThatComes(t *testing.T) {
	coming := &rpc.PullingError{Ref: DefaultRef}
	for name, want := range map[string]bool{DefaultRef: true, "SmolLM2-135M-Instruct": true, "smollm2-135m-instruct": true, "SmolLM2-360M-Instruct": false, "": false} {
		if coming.Matches(name) != want {
			t.Errorf("%q means it: %v", name, !want)
		}
	}
	var said *api.Error
	if !errors.As(rpc.Refusal("x", coming), &said) || said.Status != http.StatusServiceUnavailable || said.RetryAfter == 0 || !strings.Contains(said.Message, "is being pulled") {
		t.Errorf("answered with %+v", said)
	}
}

// next is the first thing that is left to do.
func (f *Reconciler) next() (name string, a quorum.Assignment) { return f.Due(), f.mu.wanted[f.Due()] }
