package stageplan

import (
	"math/rand/v2"
	"slices"
	"testing"

	"tandem/internal/capacity"
	"tandem/node/internal/layout"
	"tandem/scheduler"
)

// onHead searches layouts for a model of 60 layers, whose file is on the first of some nodes with a
// GPU each. With a window it has the KV of Gemma-4-31B.
func onHead(weightGiB int64, window int, gpuGiB ...int64) Search {
	const layers, ram = 60, 64 << 30
	layerBytes := weightGiB << 30 / layers
	g := layout.Geometry{Layers: layers, Embedding: 5376, FeedForward: 21504, Vocab: 65536, KeyLength: 1, WeightBytes: layers * layerBytes}
	for i := range layers {
		l := layout.LayerGeometry{WeightBytes: layerBytes}
		values := uint32(1024)
		if window > 0 {
			values = 4096
		}
		if window > 0 && i%6 != 5 {
			l.Window = window
			values = 8192
		}
		g.PerLayer = append(g.PerLayer, l)
		g.KVHeads = append(g.KVHeads, values)
	}
	s := llama70B(gpuGiB...)
	for i := range s.Input.Nodes {
		s.Input.Nodes[i].Offload = ram
	}
	s.Sizes = EvenSizes(g, 131072)
	s.Head = "a"
	card := gpuGiB[0]<<30 + 512<<20 // with what its driver keeps
	s.Alone = &layout.LayoutRequest{Geometry: g, Shape: s.Shape, Trained: 131072, Host: ram,
		Devices: []layout.Device{{Name: "GPU0", Kind: "gpu", FreeBytes: card, TotalBytes: card}}}
	return s
}

// served takes the steps of a head's load.
func (s Search) served(need int) Layout {
	l, _ := s.Decide(need)
	return l
}

func TestTheContextInUseDecidesASplit(t *testing.T) {
	for name, c := range map[string]struct {
		weights        int64
		window, need   int
		older, compact bool
		stages         int
	}{
		"compact windows keep it on one GPU": {17, 1024, 32768, false, false, 1},
		"also beside an older peer":          {17, 1024, 32768, true, false, 1},
		"a long context takes the idle GPU":  {17, 0, 98304, false, false, 2},
		"also that of an older peer":         {17, 0, 98304, true, false, 2},
		"stages have compact windows":        {17, 1024, 131072, false, true, 2},
		"also for a large model":             {28, 1024, 32768, false, true, 2},
		"but not on an older peer":           {24, 1024, 8192, true, false, 2},
	} {
		s := onHead(c.weights, c.window, 23, 12)
		s.Input.Nodes[1].FullWindows = c.older
		if l := s.served(c.need); len(l.Stages) != c.stages || l.Compact != c.compact || l.Offloaded() > 0 || l.Context < c.need {
			t.Errorf("%s: %d tokens, compact %t: %s", name, l.Context, l.Compact, l.Reason)
		}
	}
}

// A group that decodes about 15 % faster than its head keeps its cache.
func TestAGroupStaysWhileItIsFaster(t *testing.T) {
	s := onHead(17, 0, 23, 23)
	s.Sizes.Group = scheduler.GroupModel{TensorUnits: 8, KVHeads: 8}
	for i := range s.Input.Nodes {
		n := &s.Input.Nodes[i]
		n.Groups = true
		n.Decode = 100e9
		n.Prefill = 1e12
	}
	withRTT := func(ms float64) Layout {
		s.Input.Link = func(int, int) scheduler.StageLink { return scheduler.StageLink{RTTMs: ms, Goodput: 1e9} }
		return s.served(0)
	}
	const fast, slower, slow = 0.05, 0.55, 3
	group := withRTT(fast)
	s.Input.Previous = group.Stages
	s.Input.PreviousMode = group.Mode
	if l := withRTT(slower); !group.Mode.IsGroup() || !l.Mode.IsGroup() {
		t.Errorf("%s, and then %s", group.Reason, l.Reason)
	}
	if l := withRTT(slow); !l.Whole {
		t.Errorf("a slower group stays: %s", l.Reason)
	}
}

func TestOtherMachinesNeverSlowTheHead(t *testing.T) {
	var faster int
	for seed := range uint64(150) {
		random := rand.New(rand.NewPCG(seed, 88))
		gpus := []int64{8 + random.Int64N(24), 8 * random.Int64N(4), 8 * random.Int64N(4)}
		s := onHead(4+random.Int64N(30), 1024*random.IntN(2), gpus[:2+random.IntN(2)]...)
		for i := range s.Input.Nodes {
			n := &s.Input.Nodes[i]
			n.FullWindows = i > 0 && random.IntN(4) == 0
			if n.GPU {
				n.Decode = 50e9 + 800e9*random.Float64()
				n.Prefill = n.Decode * (5 + 40*random.Float64())
			}
		}
		need := random.IntN(131072)
		alone, _ := s.covering(need).alone(need, false)
		l := s.served(need)
		if l.Context < need || s.price(l, need) > s.price(alone, need) {
			t.Errorf("seed %d: %d of %d tokens, and %.1f s instead of %.1f: %s", seed, l.Context, need, l.Seconds, alone.Seconds, l.Reason)
		}
		if l.Seconds == alone.Seconds {
			continue
		}
		faster++
		for _, st := range l.Stages { // the rating holds only if each node loads its stage as planned
			n := s.Input.Nodes[s.index(st.Node)]
			r := *onHead(1, 0, gpus[s.index(st.Node)]).Alone
			r.Geometry = s.Sizes.first
			r.Geometry.Layers = st.To - st.From
			r.Geometry.PerLayer = slices.Clip(r.Geometry.PerLayer[st.From:st.To])
			r.Geometry.KVHeads = r.Geometry.KVHeads[st.From:st.To]
			r.Geometry.WeightBytes = int64(r.Geometry.Layers) * s.Sizes.weights[0]
			r.Shape.Context = l.Context
			r.Shape.Sequences = l.Slots
			got, err := Place(r, l.Compact && !n.FullWindows)
			if err != nil || n.GPU && st.Offloaded == 0 && got.Offload.Layers <= r.Geometry.Layers {
				t.Errorf("seed %d: %s, but %s loads %v: %v", seed, l.Reason, n.Name, got, err)
			}
		}
	}
	if faster < 40 {
		t.Errorf("only %d households gained", faster)
	}
}

func TestAMeasuredPipelineKeepsItsCutsWhileTheyFit(t *testing.T) {
	s := llama70B(40, 40)
	s.Input.Nodes[0].Decode, s.Input.Nodes[0].Prefill = 900e9, 20e12
	s.Input.Nodes[1].Decode, s.Input.Nodes[1].Prefill = 200e9, 4e12
	kind := capacity.Kind{Nodes: "a,b"}
	cutsWith := func(measured string) string {
		s.Measured = capacity.Results{{Kind: kind, Cuts: measured}}
		of, _ := s.Of(kind)
		l, err := of.Plan(8192, 1)
		if err != nil {
			t.Fatal(err)
		}
		return s.Candidate(l).Cuts
	}
	const even = "a:40,b:80"
	predicted := cutsWith("")
	if got := cutsWith(even); got != even || predicted == even {
		t.Errorf("measured at %s and predicted at %s, it is cut at %s", even, predicted, got)
	}
	for _, unusable := range []string{"a:1,b:80", "a:40,b:x", "a:90,b:80"} {
		if got := cutsWith(unusable); got != predicted {
			t.Errorf("%q gives %s, want %s", unusable, got, predicted)
		}
	}
}
