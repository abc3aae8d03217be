package fleet

import (
	"testing"

	"tandem/cluster/member"
	"tandem/kvstore/block"
	"tandem/node/api"
	"tandem/node/internal/catalog"
	"tandem/node/internal/proc"
	"tandem/node/internal/reports"
	"tandem/node/models"
	"tandem/scheduler"
)

// TestTwoNamesOfOneFile: each name has an engine of its own, and a request goes by the
// load of the one that will answer it.
func TestTwoNamesOfOneFile(t *testing.T) {
	v := &view{load: reports.LoadReport{Models: []reports.ModelLoad{{Name: "m:3b", Digest: "d"}, {Name: "m:latest", Digest: "d", Running: 3}, {Name: "other", Digest: "e"}}}}
	for name, want := range map[string]string{"m:latest": "m:latest", "m:3b": "m:3b", "m:unknown-here": "m:3b"} {
		if got := v.model(reports.Target{Model: models.Model{Name: name, Digest: "d"}}, false); got == nil || got.Name != want {
			t.Errorf("%s: %+v", name, got)
		}
	}
	if got := v.model(reports.Target{Model: models.Model{Name: "other", Digest: "f"}}, false); got != nil {
		t.Errorf("another file of the same name: %+v", got)
	}
}

// TestNamesOfBlocks: what a node tells of earlier settings does not hide what is kept now.
func TestNamesOfBlocks(t *testing.T) {
	m := reports.Target{Model: models.Model{Name: "m", Digest: "d"}}
	report := func(loaded bool, f byte) *view {
		return &view{load: reports.LoadReport{Models: []reports.ModelLoad{{Name: "m", Digest: "d", Loaded: loaded, BlockTokens: 64, Fingerprint: block.Fingerprint{f}}}}}
	}
	p := New(&proc.Env{}, nil, nil, catalog.Options{})
	for range 50 { // a map has no order
		p.mu.views = map[member.ID]*view{"a": report(false, 1), "b": report(true, 2), "c": report(false, 3)}
		if l := p.Router.kvFormatsLocked(m); len(l) != 3 || l[0].Fingerprint != (block.Fingerprint{2}) {
			t.Fatalf("%+v", l)
		}
	}
}

func TestSharedAndLegacyFingerprints(t *testing.T) {
	m, shared, legacy := reports.Target{Model: models.Model{Name: "m", Digest: "d"}}, block.Fingerprint{1}, block.Fingerprint{2}
	report := func(engine string, legacy block.Fingerprint) *view {
		return &view{load: reports.LoadReport{Models: []reports.ModelLoad{{Name: "m", Digest: "d", Engine: engine, BlockTokens: 64, Fingerprint: shared, LegacyFingerprint: legacy}}}}
	}
	p := New(&proc.Env{}, nil, nil, catalog.Options{})
	p.mu.views = map[member.ID]*view{"a": report("llama.cpp", legacy), "b": report("llama.cpp", legacy)}
	if l := p.Router.kvFormatsLocked(m); len(l) != 2 || l[0].Fingerprint != shared || l[1].Fingerprint != legacy || l[1].BlockTokens != 64 {
		t.Errorf("placement looks for %+v", l)
	}
	if p.CrossesEngines(shared) {
		t.Error("one engine counts as two")
	}
	if p.mu.views["c"] = report("", block.Fingerprint{}); !p.CrossesEngines(shared) {
		t.Error("an older node, which names no engine, does not count as embedded")
	}
}

// TestServedThatFits: a small machine that joins copies the small model of one node, not
// nothing because another node serves a large one.
func TestServedThatFits(t *testing.T) {
	p := New(&proc.Env{}, nil, nil, catalog.Options{})
	if _, heard := p.DefaultModel(1); heard {
		t.Error("heard of models without other nodes")
	}
	p.AddUnreachable("a", reports.LoadReport{}, api.Model{Name: "large", Default: true, Size: 30, Memory: 40}, api.Model{Name: "other", Size: 20, Memory: 20})
	p.AddUnreachable("b", reports.LoadReport{}, api.Model{Name: "small", Default: true, Size: 5, Memory: 6})
	for room, want := range map[int64]string{50: "large", 39: "small", 5: ""} {
		if m, heard := p.DefaultModel(room); m.Name != want || !heard {
			t.Errorf("with room for %d: %q, want %q", room, m.Name, want)
		}
	}
}

// What one node knows of long prompts serves for those that never had one.
func TestShareSlope(t *testing.T) {
	of := func(name string, context float64) scheduler.Node {
		return scheduler.Node{Models: []scheduler.Model{{Name: "other", PrefillContext: 7}, {Name: name, PrefillContext: context}}}
	}
	nodes := []scheduler.Node{of("m", 0), of("m", 3000), of("m", 900), of("m", 2000), of("alias", 0)}
	shareSlope(nodes, "m")
	for i, want := range []float64{2000, 3000, 900, 2000, 0} {
		if got := nodes[i].Models[1].PrefillContext; got != want {
			t.Errorf("node %d: a token takes twice as long at %g, want %g", i, got, want)
		}
	}
}
