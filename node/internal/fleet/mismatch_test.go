package fleet

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"tandem/cluster/member"
	"tandem/internal/activity"
	"tandem/kvstore/block"
	"tandem/node/internal/catalog"
	"tandem/node/internal/contract"
	"tandem/node/internal/proc"
	"tandem/node/internal/reports"
	"tandem/scheduler"
)

// reportingPeers is node a's view of itself and of others that all report the same.
func reportingPeers(others ...member.ID) *Fleet {
	p := New(&proc.Env{ID: "a", Activity: activity.New()}, nil, nil, catalog.Options{})
	for _, id := range append(others, "a") {
		p.mu.views[id] = &view{member: member.Member{ID: id, Name: string(id), State: member.Alive}, loaded: time.Now(),
			load: reports.LoadReport{KVType: "f16", Block: 64, Memory: &scheduler.Memory{}, Inferred: true, Models: []reports.ModelLoad{
				{Name: "m", Digest: "d1", Ready: true, Loaded: true, Context: 4096, BlockTokens: 64, KVBytes: 100, Fingerprint: block.Fingerprint{1}}}}}
	}
	return p
}

func TestMismatchIsLoggedOnce(t *testing.T) {
	for want, change := range map[string]func(*reports.LoadReport, *reports.ModelLoad){
		"": func(r *reports.LoadReport, _ *reports.ModelLoad) { r.KVType, r.Block = "", 0 },
		"m is a different file on a (sha256 d1) and b (sha256 d2)": func(_ *reports.LoadReport, l *reports.ModelLoad) {
			l.Name, l.Digest, l.Fingerprint[0] = "m:latest", "d2", 2
		},
		"--kv-type is f16 on a and q8_0 on b": func(r *reports.LoadReport, l *reports.ModelLoad) {
			r.KVType, l.KVBytes, l.Fingerprint[0] = "q8_0", 53, 2
		},
		"--block is 64 on a and 32 on b": func(r *reports.LoadReport, l *reports.ModelLoad) { r.Block, l.Loaded = 32, false },
		"use the same --kv-type":         func(r *reports.LoadReport, l *reports.ModelLoad) { r.KVType, l.KVBytes, l.Fingerprint[0] = "", 53, 2 },
	} {
		var log strings.Builder
		p := reportingPeers("b")
		p.env.Log = slog.New(slog.NewTextHandler(&log, nil))
		report := &p.mu.views["b"].load
		change(report, &report.Models[0])
		for _, v := range p.mu.views {
			v.cards = []contract.Model{{Name: v.load.Models[0].Name, Digest: v.load.Models[0].Digest}}
			p.Catalog.SetStatus(v.member)
			p.cardsChangedLocked(v)
		}
		p.Catalog.SetOwnModels([]catalog.OwnModel{{Card: p.mu.views["a"].cards[0]}})
		p.logMismatches()
		p.logMismatches()
		if got := log.String(); strings.Count(got, "\n") != min(1, len(want)) || !strings.Contains(got, want) {
			t.Errorf("logged %q, want %q once", got, want)
		}
	}
}
