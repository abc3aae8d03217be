package node

import (
	"encoding/hex"
	"log/slog"
	"path/filepath"
	"testing"
	"time"

	"tandem/cluster/member"
	"tandem/kvstore/block"
	"tandem/node/models"
)

// TestTwoNamesOfOneFile: each name has an engine of its own, and a request goes by the
// load of the one that will answer it.
func TestTwoNamesOfOneFile(t *testing.T) {
	v := &view{load: loadReport{Models: []modelLoad{{Name: "m:3b", Digest: "d"}, {Name: "m:latest", Digest: "d", Running: 3}, {Name: "other", Digest: "e"}}}}
	for name, want := range map[string]string{"m:latest": "m:latest", "m:3b": "m:3b", "m:unknown-here": "m:3b"} {
		if got := v.model(target{Model: models.Model{Name: name, Digest: "d"}}, false); got == nil || got.Name != want {
			t.Errorf("%s: %+v", name, got)
		}
	}
	if got := v.model(target{Model: models.Model{Name: "other", Digest: "f"}}, false); got != nil {
		t.Errorf("another file of the same name: %+v", got)
	}
}

// TestNamesOfBlocks: what a node tells of earlier settings does not hide what is kept now.
func TestNamesOfBlocks(t *testing.T) {
	m := target{Model: models.Model{Name: "m", Digest: "d"}}
	report := func(loaded bool, f byte) *view {
		return &view{load: loadReport{Models: []modelLoad{{Name: "m", Digest: "d", Loaded: loaded, BlockTokens: 64, Fingerprint: block.Fingerprint{f}}}}}
	}
	p := &peers{node: &Node{}}
	for range 50 { // a map has no order
		p.mu.views = map[member.ID]*view{"a": report(false, 1), "b": report(true, 2), "c": report(false, 3)}
		if l := p.kvFormatsLocked(m); len(l) != 3 || l[0].Fingerprint != (block.Fingerprint{2}) {
			t.Fatalf("%+v", l)
		}
	}
}

// TestBlocksBeforeTheirModelIsLoaded: how blocks were named last is known of a file.
func TestBlocksBeforeTheirModelIsLoaded(t *testing.T) {
	k := &keeper{shapes: openShapes(filepath.Join(t.TempDir(), shapesFile), slog.New(slog.DiscardHandler))}
	last := shapedTraits(1)
	last.BlockTokens = 32
	k.shapes.add(shapedTraits(1))
	k.shapes.add(last)
	k.shapes.add(shapedTraits(2))
	if got, ok := k.before(hex.EncodeToString(last.Model[:])); !ok || got.BlockTokens != 32 {
		t.Errorf("%+v, %t", got, ok)
	}
	for _, digest := range []string{"", "00", hex.EncodeToString(make([]byte, 32))} {
		if _, ok := k.before(digest); ok {
			t.Errorf("%q is known", digest)
		}
	}
	if _, ok := (*keeper)(nil).before(hex.EncodeToString(last.Model[:])); ok {
		t.Error("nothing is kept, and yet known")
	}
}

// TestPageOf: what others are told to open needs no name service.
func TestPageOf(t *testing.T) {
	for _, tt := range []struct{ listens, peer, want string }{
		{"[::]:9494", "10.0.0.5:9496", "http://10.0.0.5:9494"},
		{"0.0.0.0:80", "[fd00::5]:9496", "http://[fd00::5]:80"},
		{"10.0.0.7:9494", "10.0.0.5:9496", "http://10.0.0.7:9494"},
		{"127.0.0.1:9494", "10.0.0.5:9496", ""},
	} {
		n := &Node{addr: tt.listens, cfg: Config{Name: "attic"}}
		if got := pageOf(member.Member{API: n.shownURL(), Peer: []string{tt.peer}}); got != tt.want {
			t.Errorf("%s, known as %s: %q, want %q", tt.listens, tt.peer, got, tt.want)
		}
	}
}

// TestJoinCommand: what is pasted on another machine means the same there.
func TestJoinCommand(t *testing.T) {
	for _, tt := range []struct{ program, secret, gossip, want string }{
		{"bin/node", "made-by-a-node", "10.0.0.5:9495", "NODE_SECRET=made-by-a-node bin/node --join 10.0.0.5:9495"},
		{"tandem", "…", "10.0.0.5:9495", "NODE_SECRET=… tandem --join 10.0.0.5:9495"},
		{"/usr/local/bin/tandem", "the-same", "10.0.0.5:9495", "NODE_SECRET=the-same tandem --join 10.0.0.5:9495"},
		{"/home/ann/tandem/bin/node", "it's $ecret", "[fd00::5]:9495", `NODE_SECRET='it'\''s $ecret' /home/ann/tandem/bin/node --join '[fd00::5]:9495'`},
	} {
		if got := joinCommand(tt.program, tt.secret, tt.gossip); got != tt.want {
			t.Errorf("%s, want %s", got, tt.want)
		}
	}
}

// TestDiskRate: placement counts with the disk that a node has.
func TestDiskRate(t *testing.T) {
	var p diskPace
	if got := p.rate(); got != 0 {
		t.Errorf("%g before anything was read", got)
	}
	p.read(1<<10, time.Second) // one small block that had to wait
	for range 20 {
		p.read(2e9, time.Second)
	}
	var l modelLoad
	l.rates(ModelRates{Disk: p.rate()})
	if got := l.known("m", time.Minute).DiskRate; got.Value < 1.9e9 || got.Value > 2e9 || got.Age != time.Minute {
		t.Errorf("%+v", got)
	}
}

// TestRatesOfAModelNeverUsed: a fast node must not count as slow for a model that only
// others have loaded so far.
func TestRatesOfAModelNeverUsed(t *testing.T) {
	list := []models.Model{{Size: 8 << 30}, {Size: 2 << 30}, {Size: 1 << 20}, {Size: 10 << 30}}
	measured := ModelRates{PrefillMs: 1, PrefillDoubles: 4000, Decode: []DecodePoint{{Streams: 1, Ms: 10}, {Streams: 4, Ms: 16}}}
	slower := ModelRates{PrefillMs: 9, Decode: []DecodePoint{{Streams: 1, Ms: 90}}}
	got := withGuesses(list, []ModelRates{{Disk: 7}, measured, {}, slower})
	if g := got[0]; g.PrefillMs != 7.2 || g.Decode[0].Ms != 72 || g.Disk != 7 {
		t.Errorf("next to the larger one: %+v", g)
	}
	if got[1].PrefillMs != 1 || got[3].PrefillMs != 9 {
		t.Error("what was measured has changed")
	}
	if got[2].PrefillMs != 0 {
		t.Errorf("of a model that is much smaller: %+v", got[2])
	}
	if g := withGuesses(list[:2], []ModelRates{{}, measured})[0]; g.PrefillMs != 4 || g.PrefillDoubles != 4000 || g.Decode[1].Ms != 64 {
		t.Errorf("of four times the size: %+v", g)
	}
}
