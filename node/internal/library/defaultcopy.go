package library

// This file decides whether a node copies the cluster's default model. That follows from the owner's
// records and from the machines' memory, so a pause or the loss of a node starts no copy.

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"tandem/cluster/member"
	"tandem/node/internal/catalog"
	"tandem/node/internal/reports"
	"tandem/node/models"
	"tandem/node/models/gguf"
)

// wouldCopy reports whether this node should copy a peer's model now, which must wake nobody.
func (pv *Provider) wouldCopy(t reports.Target) bool {
	if t.Digest == "" || pv.fleet.Catalog.IsRemoved(t.Name, t.Digest) || len(pv.fleet.Catalog.FileHolders(t.Digest)) == 0 {
		return false
	}
	if pv.hasWeights(t) { // only the name and its settings are missing
		return true
	}
	host, gpu := pv.runner.Layouts.Capacity()
	serves := pv.fleet.Snapshot()[member.ID(pv.env.ID)].Member.Serves()
	return serves && pv.env.Config.ReplicaDisk != 0 && memoryFor(t) <= host+gpu && !pv.leavesToStages(t)
}

func (pv *Provider) hasWeights(t reports.Target) bool { return pv.store.HasBlob("sha256:" + t.Digest) }

// memoryFor is a model's weights, with an allowance for KV and buffers.
func memoryFor(t reports.Target) int64 { return t.Size + t.Size/8 }

// leavesToStages reports whether a model is larger than this node's GPUs, and the nodes that have it
// may split it. This node then does more as a stage, which fetches only its layers. Nodes that are
// paused or away count, because they return.
func (pv *Provider) leavesToStages(t reports.Target) bool {
	need := memoryFor(t)
	if _, gpu := pv.runner.Layouts.Capacity(); gpu == 0 || need <= gpu || pv.env.Config.Stages == 1 {
		return false
	}
	copies := pv.fleet.Catalog.HeldAs(t.Digest)
	maySplit := len(pv.fleet.Catalog.Absent()) > 0 // it may have a GPU
	for id, peer := range pv.fleet.Snapshot() {
		holds := slices.ContainsFunc(copies, func(c catalog.Listing) bool { return c.Holder.ID == id })
		switch memory := peer.Load.Stages; {
		case id == member.ID(pv.env.ID):
		case memory == nil: // it runs no stages, or has yet to report
			maySplit = maySplit || peer.Reported.IsZero()
		case holds && need <= memory.GPUBytes:
			return false
		case memory.GPUBytes > 0, holds && need > memory.HostBytes:
			maySplit = true
		}
	}
	return maySplit
}

// tooLarge reports whether the header of a peer's model shows that this node could not load it. If the
// header cannot be read, the copy reports why.
func (pv *Provider) tooLarge(ctx context.Context, t reports.Target) bool {
	path, err := pv.library.Copier.peekHeader(ctx, t)
	if err != nil {
		return false
	}
	header, err := gguf.Open(path)
	if err != nil {
		return false
	}
	return !pv.runner.Layouts.LocalOffer(models.Model{Name: t.Name, Path: path, Size: t.Size, Info: header.Summary}).Fits
}

// copyDefault makes a replica, so that the copy goes when the owner deletes the original.
func (pv *Provider) copyDefault(ctx context.Context, t reports.Target) error {
	if pv.hasWeights(t) {
		pv.env.Log.Info("taking the name and settings of the cluster's default model, whose weights are here", "model", t.Name)
		return pv.library.Copier.replicateName(ctx, t.Name, t.Digest)
	}
	room, err := pv.library.Copier.replicaRoom(ctx)
	if err != nil {
		return err
	}
	if t.Size > room-pv.store.SliceBytes() {
		return errors.New("a copy would exceed --replica-disk, so other nodes answer; `tandem pull` copies it anyway")
	}
	if pv.tooLarge(ctx, t) {
		return errors.New("it does not fit in this node's memory, so other nodes answer")
	}
	if pv.servesStarter() && pv.defaultNeedsEngine(ctx, t) { // beside models of its own, the engine is the owner's choice
		return pv.installForDefault(ctx, t.Name) // a new engine makes a new job, which copies
	}
	pv.env.Log.Info("copying the cluster's default model; --replica-disk 0 prevents that", "model", t.Name)
	return pv.library.Copier.replicateName(ctx, t.Name, t.Digest)
}

// CopiesOfPull is CopiesOfDefault for a model that is being pulled, if that is or becomes the default.
func (l *Library) CopiesOfPull(name string, canChat bool) string {
	if !l.onNode() || isStarter(name) {
		return ""
	}
	pv := l.Provider
	names := pv.clusterDefaults()
	var isDefault bool
	if i := slices.IndexFunc(names, pv.exists); i >= 0 {
		isDefault = catalog.SameName(names[i], name)
	} else if len(l.env.Config.Models) == 0 {
		isDefault = canChat && pv.servesStarter() || catalog.SameName(l.runner.Readiness.OrDefault(""), name)
	}
	if !isDefault {
		return ""
	}
	return l.CopiesOfDefault(name)
}

// CopiesOfDefault is a sentence that names the other nodes that may copy a default model; "" if there
// are none. Each decides for itself, and their reports do not say everything that it goes by.
func (l *Library) CopiesOfDefault(name string) string {
	if name == "" || isStarter(name) {
		return ""
	}
	digests := l.fleet.Catalog.Digests(name)
	var nodes []string
	for id, peer := range l.fleet.Connected() {
		placing := peer.Load.Placing
		declines := placing != nil && (placing.BudgetBytes <= 0 || slices.ContainsFunc(digests, func(d string) bool { return slices.Contains(placing.Removed, d) }))
		if id != member.ID(l.env.ID) && !declines {
			nodes = append(nodes, peer.Member.Name)
		}
	}
	for _, absent := range l.fleet.Catalog.Absent() {
		nodes = append(nodes, absent.Name)
	}
	nodes = except(nodes, l.fleet.Catalog.Holders(name))
	if len(nodes) == 0 {
		return ""
	}
	slices.Sort(nodes)
	return fmt.Sprintf("As the default model, it is copied to %s, unless a node has --model or lacks the room.", strings.Join(slices.Compact(nodes), ", "))
}

// except returns the names that another list lacks.
func except(names, others []string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return slices.Contains(others, name) })
}
