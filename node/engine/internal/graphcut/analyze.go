package graphcut

import (
	"bytes"
	"math/bits"
	"slices"
	"unsafe"
)

// Options describe the model of a graph.
type Options struct {
	Views  Views
	Layers int // without those of a multi-token prediction head
	// TablesFirst says that only the first layer has the tables of token embeddings.
	TablesFirst bool
}

// ExpertCachePrefix begins the names of the tensors of llama.cpp's expert cache.
const ExpertCachePrefix = "moe_cache."

// anywhere is the layer of a node that depends on no layer, such as a mask. Every part that needs it computes it.
const anywhere = -1

// node is an operation. Its edges lead through views.
type node struct {
	tensor         *Tensor
	sources, users []int32
	stored         []*Tensor // the weights and caches that it reads or writes
	layer          int       // the last that it depends on
	pinned         bool      // it has a layer's weights or writes a cache, so it cannot move
}

// Graph is a compute graph in which each operation has a layer.
type Graph struct {
	views Views
	nodes []node
	index map[*Tensor]int32
}

// Fingerprint is equal for two graphs that have the same nodes at the same addresses, as llama.cpp builds them for
// steps of one shape. What was found out about one then holds for the other.
func Fingerprint(all []*Tensor) (sum uint64) {
	add := func(value uintptr) {
		high, low := bits.Mul64(sum^uint64(value), 0x9e3779b97f4a7c15)
		sum = high ^ low + 1
	}
	for _, t := range all {
		add(uintptr(unsafe.Pointer(t)))
		add(uintptr(t.Op)<<16 | uintptr(t.Flags))
		add(uintptr(t.Bytes()))
		add(uintptr(unsafe.Pointer(t.ViewOf)))
		for _, source := range &t.Sources {
			if source != nil {
				add(uintptr(unsafe.Pointer(source)))
			}
		}
	}
	return sum
}

// Analyze reads the nodes of a graph, which are in the order of computation.
func Analyze(all []*Tensor, o Options) *Graph {
	g := &Graph{views: o.Views, nodes: make([]node, 0, len(all)), index: make(map[*Tensor]int32, len(all))}
	for _, t := range all {
		if !o.Views.has(t) {
			g.add(t, o)
		}
	}
	// A cache belongs to the layer that writes it. Its name does not tell: some architectures rename it.
	owners := map[*Tensor]int{}
	for i := range g.nodes {
		if n := &g.nodes[i]; o.Views.writesCache(n.tensor) {
			owners[n.tensor.ViewOf] = max(owners[n.tensor.ViewOf], n.layer)
		}
	}
	for i := range g.nodes {
		n := &g.nodes[i]
		n.stored = slices.DeleteFunc(n.stored, func(t *Tensor) bool {
			owner, isCache := owners[t]
			if isCache {
				n.layer = max(n.layer, owner)
			}
			return !isCache
		})
		for _, source := range n.sources {
			n.layer = max(n.layer, g.nodes[source].layer)
		}
	}
	return g
}

func (g *Graph) add(t *Tensor, o Options) {
	at := int32(len(g.nodes))
	n := node{tensor: t, layer: anywhere, pinned: o.Views.writesCache(t)}
	for _, source := range &t.Sources {
		if source == nil {
			continue
		}
		if source = o.Views.origin(source); o.Views.writesCache(source) {
			source = source.ViewOf
		}
		if source.IsStored() {
			n.read(source, o)
		} else if source.IsInput() && string(source.name()) == "out_ids" { // only the last part knows which rows need logits
			n.layer = o.Layers - 1
		} else if from, isNode := g.index[source]; isNode && !slices.Contains(n.sources, from) {
			n.sources = append(n.sources, from)
			n.layer = max(n.layer, g.nodes[from].layer)
			g.nodes[from].users = append(g.nodes[from].users, at)
		}
	}
	g.index[t] = at
	g.nodes = append(g.nodes, n)
}

// read notes a weight or a cache.
func (n *node) read(t *Tensor, o Options) {
	switch name := t.name(); {
	case bytes.HasPrefix(name, []byte("blk.")):
		n.layer = max(n.layer, min(t.Layer(), o.Layers-1))
		n.pinned = true
	case bytes.HasPrefix(name, []byte(ExpertCachePrefix)): // layers share it, so the node's sources give the layer
		n.pinned = true
	case o.TablesFirst && bytes.HasSuffix(name, []byte("token_embd.weight")):
		n.layer = max(n.layer, 0)
		n.pinned = true
	default:
		n.stored = append(n.stored, t)
	}
}
