package stageplan

import (
	"math"
	"slices"

	"tandem/internal/capacity"
	"tandem/node/internal/layout"
	"tandem/scheduler"
)

// Place is the layout of one stage, with the context, slots and windows that its head has planned.
func Place(r layout.LayoutRequest, compact bool) (layout.Layout, error) {
	if compact {
		r.Geometry = compacted(r.Geometry, r.Shape)
	}
	l, err := layout.FixedLayout(r)
	l.Shape.CompactWindow = compact
	return l, err
}

// compacted narrows the rows of sliding-window layers, so that a whole context of them takes the
// memory of a compact window.
func compacted(g layout.Geometry, s layout.Shape) layout.Geometry {
	narrow := g
	narrow.KeyLength = 1
	narrow.ValueLength = 0
	narrow.KVHeads = make([]uint32, len(g.KVHeads))
	narrow.PerLayer = slices.Clone(g.PerLayer)
	for i, l := range g.PerLayer {
		share := windowShare(l.Window, s)
		narrow.KVHeads[i] = uint32(min(math.Ceil(share*float64(g.KVHeads[i])*float64(g.KeyLength+g.ValueLength)), math.MaxUint32))
		narrow.PerLayer[i].LatentValues = int(share * float64(l.LatentValues))
		narrow.PerLayer[i].Window = 0
	}
	return narrow
}

// windowShare is the part of its rows that a layer keeps if its window is compact.
func windowShare(window int, s layout.Shape) float64 {
	if window == 0 {
		return 1
	}
	g := layout.Geometry{Layers: 1, KVHeads: []uint32{1}, KeyLength: 1, PerLayer: []layout.LayerGeometry{{Window: window}}}
	rows := func(compact bool) float64 {
		m, _ := layout.EstimateMemory(g, layout.Shape{Context: s.Context, Sequences: 1, MicroBatch: s.MicroBatch, Block: s.Block, CompactWindow: compact}) // f16 is valid
		return float64(m.KV)
	}
	return rows(true) / rows(false)
}

// orCompact returns the outcome of planning s.Shape with full windows, or a pipeline with compact
// ones if that is better. Full windows let a slot resume at any position, so they win a tie.
func (s Search) orCompact(full Layout, fullErr error) (Layout, error) {
	saves := slices.ContainsFunc(s.Sizes.Whole.PerLayer, func(l layout.LayerGeometry) bool { return windowShare(l.Window, s.Shape) < 1 })
	if !saves || full.Mode.IsGroup() && s.Input.Mode.IsGroup() {
		return full, fullErr
	}
	s.Shape.CompactWindow = true
	s.Input.Mode = scheduler.ModePipeline
	older := func(n scheduler.StageNode) bool { return n.FullWindows }
	compact, err := s.Without(older).place()
	switch {
	case fullErr != nil && !slices.ContainsFunc(s.Input.Nodes, older): // it misses less memory
		return compact, err
	case err != nil:
		return full, fullErr
	case fullErr != nil:
		return compact, nil
	case full.Mode.IsGroup() && compact.DecodeRate <= capacity.SpeedMargin*full.DecodeRate:
		return full, nil
	case full.Evicts.WantedMs != compact.Evicts.WantedMs:
		return pick(full.evictsMore(compact), compact, full), nil
	case s.keepsCuts(full) && !s.keepsCuts(compact):
		return pick(compact.Beats(&full.StagePlan), compact, full), nil
	case s.keepsCuts(compact) && !s.keepsCuts(full):
		return compact, nil
	}
	return pick(capacity.Free*compact.Cost() < full.Cost(), compact, full), nil
}

func pick(first bool, a, b Layout) Layout {
	if first {
		return a
	}
	return b
}
