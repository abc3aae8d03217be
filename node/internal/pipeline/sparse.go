package pipeline

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"tandem/cluster/member"
	"tandem/node/internal/fleet"
	"tandem/node/internal/runner"
	"tandem/node/internal/stageplan"
	"tandem/node/models"
	"tandem/node/models/gguf"
	"tandem/scheduler"
)

// A model is split in one of two ways. Rewritten slices run on every node, and have all features of a GPU.
// Stages that cut the graph, which are called sparse, take every architecture and need no second copy.

var (
	errNoGraph = errors.New("it needs the stock engine, from `tandem engine install`, and a tandem after 0.6.0")
	// errSecondCopy says that a plan would be better with sparse stages.
	errSecondCopy = errors.New("a node with the file would store a copy of its layers")
)

// forms are the sizes of a model for each way to split it.
type forms struct {
	usual, sparse, onTrial func() (*stageplan.Sizes, error)
}

// newForms takes the headers of a model and of its separate prediction head, which may be nil.
func newForms(headers func() (model, mtp *gguf.File, err error)) forms {
	of := func(describe func(*gguf.File) (*stageplan.Sizes, error)) func() (*stageplan.Sizes, error) {
		return sync.OnceValues(func() (*stageplan.Sizes, error) {
			header, mtp, err := headers()
			if err != nil {
				return nil, err
			}
			z, err := describe(header)
			if err == nil && mtp != nil {
				z.Whole.MTP = stageplan.MTPGeometry(header, mtp)
			}
			return z, err
		})
	}
	return forms{of(runner.Headers.Sizes), of(runner.Headers.SparseSizes), of(runner.Headers.SizesOnTrial)}
}

func (p *Manager) localForms(m models.Model) forms {
	return newForms(func() (header, mtp *gguf.File, err error) {
		if _, header, err = p.store.Inspect(m.Name); err == nil && m.MTP != "" && !header.HasMTP() {
			mtp, _ = gguf.OpenPart(m.MTP) // the model runs without it
		}
		return header, mtp, err
	})
}

// sizes are those of the way in which a model is split if the disks have room. An owner who asks for more
// stages than can cut the graph gets rewritten slices, unless they are known to fail.
func (p *Manager) sizes(m models.Model) (*stageplan.Sizes, error) {
	f := p.file(m)
	z, err := f.forms.usual()
	if count := p.env.Config.Stages; err == nil && z.Sparse && count > 1 {
		peers := p.peers()
		if trial, err := f.forms.onTrial(); err == nil && len(able(z, candidates(peers), peers)) < count {
			return trial, nil
		}
	}
	return z, err
}

// cutsGraphs reports whether this node can run a sparse stage.
func (p *Manager) cutsGraphs() bool {
	if p.env.Config.LoadBackend != nil {
		return true
	}
	stock, _ := p.env.Engines().Stock() // one that does not open is nil
	return stock != nil
}

func canRun(z *stageplan.Sizes, peer fleet.Peer) bool {
	return !z.Sparse || peer.Load.Stages != nil && peer.Load.Stages.Sparse
}

// able are the nodes that can run a stage of a model.
func able(z *stageplan.Sizes, nodes []scheduler.StageNode, peers map[member.ID]fleet.Peer) []scheduler.StageNode {
	return slices.DeleteFunc(slices.Clone(nodes), func(n scheduler.StageNode) bool { return !canRun(z, peers[n.ID]) })
}

// blameUnable adds to the failure of a plan the nodes that it had to leave out.
func blameUnable(z *stageplan.Sizes, peers map[member.ID]fleet.Peer, err error) error {
	var names []string
	for _, n := range candidates(peers) {
		if !canRun(z, peers[n.ID]) {
			names = append(names, n.Name)
		}
	}
	if err == nil || len(names) == 0 {
		return err
	}
	return fmt.Errorf("%s cannot run a stage of it (%w); without that, %v", strings.Join(names, ", "), errNoGraph, err)
}

// needsNoCopy reports whether the disks of the nodes that have the file cost a plan with rewritten slices
// its context, its speed, or everything.
func needsNoCopy(s stageplan.Search, need int) bool {
	all := s.Sizes.Model(s.Shape)
	freed := s
	freed.Input.Nodes = slices.Clone(s.Input.Nodes)
	for i := range freed.Input.Nodes {
		if n := &freed.Input.Nodes[i]; n.HasFile && n.Disk < all.Stored(0, len(all.Weights)) {
			n.Disk = 0
		}
	}
	if slices.Equal(freed.Input.Nodes, s.Input.Nodes) {
		return false
	}
	best, err := freed.Smallest(need)
	if err != nil {
		return false
	}
	l, err := s.Smallest(need)
	return err != nil || best.Context > l.Context || l.Slower(best)
}

// prefersSparse reports whether sparse stages would lose nothing against a layout of rewritten slices, which has no
// stages if there is none. A model keeps its form, since the other has neither its slices nor its prefix cache.
func (p *Manager) prefersSparse(l stageplan.Layout, found survey) bool {
	if l.Mode.IsGroup() {
		return false
	}
	if len(found.previous.Stages) > 0 {
		return found.previous.Sparse
	}
	return len(l.Stages) > 0 && !slices.ContainsFunc(found.nodes, func(n scheduler.StageNode) bool {
		if !slices.ContainsFunc(l.Stages, func(s scheduler.Stage) bool { return s.Node == n.ID }) {
			return false
		}
		load := found.peers[n.ID].Load
		// Sparse stages have no unified KV pool, and their GPUs do not overlap.
		loses := n.GPU && (p.sequences(l) > 0 || len(load.GPUs) > 1)
		return loses || load.Stages == nil || !load.Stages.Sparse || !strings.Contains(n.Engine, " stock")
	})
}

// planner plans one way to split a model. With copies, it may return errSecondCopy.
type planner[T any] func(z *stageplan.Sizes, failed map[member.ID]error, copies bool) (T, error)

// orSparse plans with sizes z, or with sparse stages if those are better and possible.
func orSparse[T any](z *stageplan.Sizes, f forms, failed map[member.ID]error, plan planner[T]) (T, error) {
	result, err := plan(z, failed, !z.Sparse)
	if !errors.Is(err, errSecondCopy) {
		return result, err
	}
	if sparse, err := f.sparse(); err == nil {
		if result, err := plan(sparse, maps.Clone(failed), false); err == nil {
			return result, nil
		}
	}
	return plan(z, failed, false)
}
