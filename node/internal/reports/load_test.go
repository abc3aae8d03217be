package reports

import "testing"

func TestReportListsASharedEngineOnce(t *testing.T) {
	r := LoadReport{Models: []ModelLoad{
		{Name: "a", Digest: "1", Running: 2}, {Name: "b", Digest: "1", Running: 2},
		{Name: "c", Digest: "1"}, // with a projector, so another engine
		{Name: "d"}, {Name: "e"}, // not hashed yet
	}}
	r.DropAliases()
	names := ""
	for _, l := range r.Models {
		names += l.Name
	}
	if names != "acde" {
		t.Errorf("kept %q, want acde", names)
	}
}
