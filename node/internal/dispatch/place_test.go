package dispatch

import (
	"strings"
	"testing"

	"tandem/cluster/member"
	"tandem/node/internal/fleet"
	"tandem/node/internal/proc"
	"tandem/node/internal/runner"
	"tandem/node/models"
)

func TestDiskOptOutAvoidsOlderNodes(t *testing.T) {
	env := &proc.Env{ID: "a"}
	p := &Dispatcher{env: env, runner: &runner.Runner{}, fleet: fleet.New(env, nil, nil)}
	for _, id := range []member.ID{"a", "old", "new"} {
		p.fleet.AddUnreachable(id, fleet.LoadReport{NoDiskCache: id != "old",
			Models: []fleet.ModelLoad{{Name: "m", Digest: "d1", Ready: true, Loaded: true, Context: 4096}}})
	}
	u := &Handle{dispatcher: p, model: runner.Target{Model: models.Model{Name: "m", Digest: "d1"}}, NoDiskCache: true}
	for range 20 {
		if place, err := p.place(u, "", []int32{1}, 1, nil, false); err != nil || place.node != "new" {
			t.Fatalf("placed on %q: %v", place.node, err)
		}
	}
	if _, err := p.place(u, "", []int32{1}, 1, []member.ID{"new"}, true); err == nil || !strings.Contains(err.Error(), "upgrade old") {
		t.Errorf("failover: %v", err)
	}
	u.NoDiskCache = false
	if place, err := p.place(u, "", []int32{1}, 1, []member.ID{"new"}, true); err != nil || place.node != "old" {
		t.Errorf("without the opt-out, placed on %q: %v", place.node, err)
	}
}
