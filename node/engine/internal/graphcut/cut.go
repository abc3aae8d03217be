package graphcut

import (
	"fmt"
	"slices"
)

// cut divides the nodes of a graph before a layer.
type cut struct {
	*Graph
	front    []bool
	repeated []bool // writes of the front to caches that the back reads too
}

func (c cut) inBack(i int32) bool { return !c.front[i] || c.repeated[i] }

func (c cut) crosses(i int32) bool {
	return c.front[i] && slices.ContainsFunc(c.nodes[i].users, c.inBack)
}

func (g *Graph) cutAt(layer int) cut {
	c := cut{g, make([]bool, len(g.nodes)), make([]bool, len(g.nodes))}
	for i := range g.nodes {
		c.front[i] = g.nodes[i].layer != anywhere && g.nodes[i].layer < layer
	}
	// The next layer begins with operations that have no weights, such as a norm.
	for moved := true; moved; {
		moved = false
		for i := int32(len(g.nodes)) - 1; i >= 0; i-- {
			if c.betterInBack(i) {
				c.front[i] = false
				moved = true
			}
		}
	}
	read := g.cachesOf(func(i int) bool { return !c.front[i] })
	for i := range g.nodes {
		t := g.nodes[i].tensor
		c.repeated[i] = c.front[i] && g.views.writesCache(t) && read[t.ViewOf]
	}
	return c
}

// betterInBack reports whether only the back uses a node of the front, and no more would cross without it.
func (c cut) betterInBack(i int32) bool {
	n := &c.nodes[i]
	if !c.front[i] || n.pinned || len(n.users) == 0 || slices.ContainsFunc(n.users, func(user int32) bool { return c.front[user] }) {
		return false
	}
	more := 0
	for _, source := range n.sources {
		if c.front[source] && !c.crosses(source) {
			more += c.nodes[source].tensor.Bytes()
		}
	}
	return more <= n.tensor.Bytes()
}

func (g *Graph) cachesOf(selected func(node int) bool) map[*Tensor]bool {
	caches := map[*Tensor]bool{}
	for i := range g.nodes {
		if stored := g.nodes[i].stored; len(stored) > 0 && selected(i) {
			for _, t := range stored {
				caches[t] = true
			}
		}
	}
	return caches
}

// crossing lists the results of the front that the back needs.
func (c cut) crossing() (live []*Tensor) {
	for i := range int32(len(c.nodes)) {
		if c.crosses(i) {
			live = append(live, c.nodes[i].tensor)
		}
	}
	return live
}

// Stage is what a range of layers computes.
type Stage struct {
	// Own are its operations, without those that depend on no layer.
	Own []*Tensor
	// In are the results that it needs of earlier layers, and Out those that later layers need. A
	// tensor may be in both.
	In, Out []*Tensor
}

// Stage selects layers [from, to). If they read the cache of an earlier layer, they write a copy of it.
func (g *Graph) Stage(from, to int) Stage {
	before, after := g.cutAt(from), g.cutAt(to)
	s := Stage{In: before.crossing(), Out: after.crossing()}
	own := func(i int) bool { return after.front[i] && !before.front[i] }
	read := g.cachesOf(own)
	for i := range g.nodes {
		if t := g.nodes[i].tensor; own(i) || before.repeated[i] && read[t.ViewOf] {
			s.Own = append(s.Own, t)
		}
	}
	return s
}

// Substitute makes the nodes of a graph read other tensors in place of some results, also through views.
// It returns the nodes that it has changed, which are all that it needs of an equal graph.
func Substitute(all []*Tensor, substitutes map[*Tensor]*Tensor) (changed []*Tensor) {
	aliases := map[*Tensor]*Tensor{} // a node that has the memory of a substituted result, to that result
	for _, t := range all {
		if substitutes[t] != nil {
			continue
		}
		for i, source := range &t.Sources {
			var result *Tensor
			if source == nil {
				continue
			} else if substitute := substitutes[source]; substitute != nil {
				result = source
				t.Sources[i] = substitute
			} else if t.ViewOf != nil {
				result = aliases[source]
			}
			if result != nil && (len(changed) == 0 || changed[len(changed)-1] != t) {
				changed = append(changed, t)
			}
			if result != nil && t.ViewOf != nil && (t.ViewOf == result || t.ViewOf == result.ViewOf) {
				t.ViewOf = substitutes[result]
				t.ViewOffset -= result.ViewOffset
				aliases[t] = result
			}
		}
	}
	return changed
}

// WithSources adds to some nodes of a graph all others that they read, such as views and masks, and keeps the
// graph's order. Backends fuse operations only in that order: a router of experts is one kernel as
// SOFT_MAX, RESHAPE, ARGSORT, but six if the RESHAPE moves down to its first reader.
func WithSources(all, nodes []*Tensor) []*Tensor {
	needed := make(map[*Tensor]bool, len(all))
	for _, t := range nodes {
		needed[t] = true
	}
	for _, t := range slices.Backward(all) {
		if !needed[t] {
			continue
		}
		for _, source := range &t.Sources {
			needed[source] = true
		}
	}
	return slices.DeleteFunc(slices.Clone(all), func(t *Tensor) bool { return !needed[t] })
}

// Side says where a node is computed.
type Side uint8

// Both is for nodes that depend on no layer.
const (
	Both Side = iota
	Front
	Back
)

// Divide is the cut of a shared prefill, across which one tensor of size bytes goes. It returns
// the side of each node, and the index of that tensor.
func Divide(all []*Tensor, o Options, layer, size int) (sides []Side, crossing int, err error) {
	g := Analyze(all, o)
	c := g.cutAt(layer)
	live := c.crossing()
	if len(live) != 1 || !live[0].Holds(size) || slices.Contains(c.repeated, true) {
		return nil, 0, fmt.Errorf("the layers from %d on read more of the earlier ones than one activation vector for each token", layer)
	}
	sides = make([]Side, len(all))
	for i, t := range all {
		switch at, isNode := g.index[o.Views.origin(t)]; {
		case !isNode || g.nodes[at].layer == anywhere:
		case c.front[at]:
			sides[i] = Front
		default:
			sides[i] = Back
		}
	}
	return sides, slices.Index(all, live[0]), nil
}
