package library

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"tandem/cluster/member"
	"tandem/node/internal/catalog"
	"tandem/node/internal/contract"
	"tandem/node/internal/fleet"
	"tandem/node/internal/proc"
	"tandem/node/internal/reports"
	"tandem/node/internal/rpc"
	"tandem/node/internal/runner"
	"tandem/node/models"
	"tandem/xfer"
)

// serviceModel gives pieces of model files to other nodes; serviceFetch lets a node
// get a whole one, serviceDrop delete it.
const (
	serviceModel = "model"
	serviceFetch = "fetch"
	serviceDrop  = "drop"
)

// sendBuffer is how much of a piece is read and sent at a time.
const sendBuffer = 256 << 10

// piece asks for a part of a model file, or with N = 0 for its chunk list.
type piece struct {
	Digest string `json:"digest"`
	From   int64  `json:"from,omitempty"`
	N      int64  `json:"n,omitempty"`

	Query *modelQuery `json:"query,omitempty"` // instead of the above; the response is a modelReply
}

// pieceHead comes before what was asked for.
type pieceHead struct {
	Refused *contract.Error `json:"refused,omitempty"`
	Size    int64           `json:"size,omitempty"` // bytes that follow
}

// Copier copies files, slices and headers of models from peers, and serves those of this node.
type Copier struct {
	library       *Library
	store         *models.Store
	env           *proc.Env
	fleet         *fleet.Fleet
	runner        *runner.Runner
	reportChanged func() // refreshes this node's report to its peers

	sliced      sync.Map                         // the digest of the last slice of each name
	definitions memo[string, *models.Definition] // of models that peers have
}

// serveModel gives one piece.
func (cp *Copier) serveModel(ctx context.Context, s *xfer.Stream) error {
	var p piece
	if err := rpc.ReadJSON(s, rpc.ResponseMax, &p); err != nil {
		return err
	}
	if p.Query != nil {
		return rpc.WriteJSON(s, cp.library.serveQuery(ctx, *p.Query))
	}
	cp.library.Copying.Add(1)
	defer cp.library.Copying.Add(-1)
	if p.N == 0 {
		m, err := cp.store.Manifest(ctx, p.Digest)
		if err != nil {
			if several, ok := cp.runner.ByDigest(p.Digest); ok && several.Parts != nil { // newer nodes ask for each file
				err = contract.BadRequest("model", "model %s is split or has an adapter; upgrade tandem on this node, or use node %s", several.Name, cp.env.Config.Name)
			}
			return rpc.WriteJSON(s, pieceHead{Refused: rpc.AsAPIError(p.Digest, err)})
		}
		data := m.Encode()
		if err := rpc.WriteJSON(s, pieceHead{Size: int64(len(data))}); err != nil {
			return err
		}
		_, err = s.Write(data)
		return err
	}
	r, _, err := cp.store.OpenRange(p.Digest, p.From, p.N)
	if err != nil {
		return rpc.WriteJSON(s, pieceHead{Refused: rpc.AsAPIError(p.Digest, err)})
	}
	defer r.Close()
	if err := rpc.WriteJSON(s, pieceHead{Size: p.N}); err != nil {
		return err
	}
	_, err = io.CopyBuffer(s, r, make([]byte, min(p.N, sendBuffer)))
	return err
}

// peerSource is another node as a place to copy models from: models.PeerSource.
type peerSource struct {
	library *Library
	id      member.ID
	noBulk  *atomic.Bool // TCP has failed, and is not waited for again
}

func (cp *Copier) source(id member.ID) peerSource {
	return peerSource{cp.library, id, new(atomic.Bool)}
}

// dial prefers a bulk connection over TCP, which takes a fraction of QUIC's CPU time and delays no
// tokens. The start of a file waits for one only on a faster network, where TCP is known to
// connect, because a request may need that header.
func (p peerSource) dial(ctx context.Context, what piece) (*xfer.Stream, error) {
	link := p.library.mesh.Link
	faster := what.N > 0 && p.library.mesh.Paths.State(p.id).Chosen.IsValid()
	if (what.From > 0 || faster) && !p.noBulk.Load() {
		s, err := link.OpenBulk(ctx, p.id, serviceModel, xfer.TCP, 0)
		if err == nil || ctx.Err() != nil {
			return s, err
		}
		p.noBulk.Store(true)
	}
	return link.OpenBound(ctx, p.id, serviceModel)
}

func (p peerSource) Name() string { return p.library.fleet.Name(p.id) }

func (p peerSource) open(ctx context.Context, what piece) (io.ReadCloser, int64, error) {
	s, err := p.dial(ctx, what)
	if err != nil {
		return nil, 0, err
	}
	r := &pieceReader{Reader: s, stream: s}
	var head pieceHead
	if err = rpc.WriteJSON(s, what); err == nil {
		err = rpc.ReadJSON(s, rpc.ResponseMax, &head)
	}
	if err == nil && head.Refused != nil {
		err = head.Refused
	}
	if err != nil {
		r.Close()
		return nil, 0, err
	}
	r.Reader = io.LimitReader(s, head.Size)
	return r, head.Size, nil
}

// Manifest implements models.PeerSource.
func (p peerSource) Manifest(ctx context.Context, digest string) (models.Manifest, error) {
	r, size, err := p.open(ctx, piece{Digest: digest})
	if err != nil {
		return models.Manifest{}, err
	}
	defer r.Close()
	if size < 0 || size > int64(models.MaxManifestBytes) {
		return models.Manifest{}, fmt.Errorf("a chunk list of %d bytes; at most %d are allowed", size, models.MaxManifestBytes)
	}
	data := make([]byte, size)
	if _, err := io.ReadFull(r, data); err != nil {
		return models.Manifest{}, err
	}
	return models.ParseManifest(data)
}

// Range implements models.PeerSource.
func (p peerSource) Range(ctx context.Context, digest string, from, n int64) (io.ReadCloser, error) {
	r, size, err := p.open(ctx, piece{Digest: digest, From: from, N: n})
	if err == nil && size != n {
		r.Close()
		err = fmt.Errorf("%d bytes were sent where %d were asked for", size, n)
	}
	return r, err
}

// pieceReader reads what follows the head, and ends the stream when it is closed.
type pieceReader struct {
	io.Reader
	stream *xfer.Stream
}

func (r *pieceReader) Close() error {
	r.stream.Cancel("the transfer is no longer needed")
	return nil
}

// sources are the nodes from which a model can be copied.
func (cp *Copier) sources(m reports.Target) []models.PeerSource {
	var out []models.PeerSource
	for _, id := range cp.fleet.Catalog.FileHolders(m.Digest) {
		out = append(out, cp.source(id))
	}
	return out
}

// fetchCall asks another node to get a model, which the caller has.
type fetchCall struct {
	Name     string    `json:"name"`
	Digest   string    `json:"digest"`
	Size     int64     `json:"size"`
	Origin   string    `json:"origin,omitempty"`
	Modified time.Time `json:"modified,omitzero"`
}

// serveFetch gets a model for the operator of another node. What of it is here
// already is not copied.
func (cp *Copier) serveFetch(ctx context.Context, s *xfer.Stream) error {
	var c fetchCall
	if err := rpc.ReadJSON(s, rpc.ResponseMax, &c); err != nil {
		return err
	}
	m := reports.Target{Model: models.Model{Name: c.Name, Digest: c.Digest, Size: c.Size, Origin: c.Origin, Modified: c.Modified}}
	sources := cp.sources(m)
	if !slices.ContainsFunc(sources, func(source models.PeerSource) bool { return source.(peerSource).id == s.Peer() }) {
		sources = append(sources, cp.source(s.Peer())) // it may not have told yet
	}
	d, err := cp.definitionFrom(ctx, s.Peer(), m)
	if err == nil {
		err = cp.copyDefined(ctx, m, d, sources)
	}
	return rpc.WriteJSON(s, rpc.Response{Accepted: err == nil, Refused: rpc.AsAPIError(c.Name, err)})
}

// copyModel gets a model from other nodes, unless it is taken back meanwhile.
func (cp *Copier) copyModel(ctx context.Context, m reports.Target, sources []models.PeerSource) error {
	defer cp.env.Activity.Hold()()
	d, err := cp.definition(ctx, m)
	if err != nil {
		return err
	}
	return cp.copyDefined(ctx, m, d, sources)
}

func (cp *Copier) copyDefined(ctx context.Context, m reports.Target, d *models.Definition, sources []models.PeerSource) error {
	_, err := cp.copyWeights(ctx, m, d, sources, nil)
	cp.reportChanged()
	cp.env.Events.Emit(pullFinished(m.Name, m.Size, err))
	return err
}

// orderReply is the response to serviceFetch and serviceDrop.
type orderReply struct {
	rpc.Response
	Freed contract.Freed `json:"freed,omitzero"`
}

// order has another node do something for the operator of this one, and waits until it
// has.
func (l *Library) order(ctx context.Context, to member.ID, service string, call any) (contract.Freed, error) {
	var a orderReply
	if err := rpc.Call(ctx, l.mesh.Link, to, service, call, &a, rpc.ResponseMax); err != nil {
		return a.Freed, err
	}
	if a.Refused != nil {
		return a.Freed, a.Refused
	}
	return a.Freed, nil
}

// peekHeader is FetchHeader without waking a node.
func (cp *Copier) peekHeader(ctx context.Context, m reports.Target) (string, error) {
	if m.Digest == "" {
		return "", unreadElsewhere(m.Name)
	}
	d, err := cp.definition(ctx, m)
	if err != nil {
		return "", err
	}
	path, err := cp.store.CopyHead(ctx, peerModel(m, d), cp.sources(m))
	if err == nil || ctx.Err() != nil || rpc.AsAPIError(m.Name, err).Status != http.StatusInternalServerError {
		return path, err
	}
	if asleep := cp.fleet.Sleepers.Holding(m); len(asleep) > 0 && len(cp.fleet.Holders(m)) == 0 {
		err = errors.New("it is asleep, and a request for the model wakes it")
	}
	var holders []string
	for _, c := range cp.fleet.Catalog.Listings(func(c catalog.Listing) bool { return c.Digest == m.Digest }) {
		holders = append(holders, c.Holder.Name)
	}
	return "", contract.Busy(http.StatusServiceUnavailable, fleet.RefusalBackoff, "model %s cannot be read from node %s: %v", m.Name, strings.Join(slices.Compact(holders), " or "), err)
}

// copyFromPeers copies a model that peers list, with its settings, for a client.
func (cp *Copier) copyFromPeers(ctx context.Context, m reports.Target, progress func(models.Progress)) (models.Model, error) {
	m, err := cp.library.Names.WithDigest(ctx, m)
	if err != nil {
		return models.Model{}, err
	}
	if err := cp.wakeHolder(ctx, m); err != nil {
		return models.Model{}, err
	}
	d, err := cp.definition(ctx, m)
	if err != nil {
		return models.Model{}, err
	}
	return cp.copyWeights(ctx, m, d, cp.sources(m), progress)
}

func peerModel(m reports.Target, d *models.Definition) models.PeerModel {
	return models.PeerModel{Name: m.Name, Digest: m.Digest, Size: m.Size, Kind: models.KindChat, Origin: m.Origin, Definition: d, Replica: m.Replica}
}
