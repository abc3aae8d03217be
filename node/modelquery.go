package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/node/api"
	"tandem/node/models"
)

// Operations of a modelQuery.
const (
	queryDefinition = "definition" // of Name, which must have Digest
	queryLoaded     = "loaded"
	queryUnload     = "unload" // Name
	queryCreate     = "create" // Name, from Recipe
	queryDelete     = "delete" // Name, if it was derived from another model
)

const (
	modelQueryTimeout = 5 * time.Second // of a query that only reads
	modelEditTimeout  = time.Minute
)

// modelQuery asks a peer about its model store, on serviceModel.
type modelQuery struct {
	Op     string        `json:"op"`
	Name   string        `json:"name,omitempty"`
	Digest string        `json:"digest,omitempty"`
	Recipe models.Recipe `json:"recipe,omitzero"`
}

type modelReply struct {
	Understood bool              `json:"understood"` // false from a node that predates the operation
	Refused    *api.Error        `json:"refused,omitempty"`
	Definition models.Definition `json:"definition,omitzero"`
	Loaded     []api.LoadedModel `json:"loaded,omitempty"`
}

var errOlderPeer = errors.New("the node runs an older version of tandem")

func (l *library) serveQuery(ctx context.Context, q modelQuery) modelReply {
	reply := modelReply{Understood: true}
	var m models.Model
	var err error
	switch q.Op {
	case queryDefinition:
		if m, err = l.store.Resolve(q.Name); err == nil && m.Digest != q.Digest {
			err = models.ErrNotFound
		}
	case queryLoaded:
		reply.Loaded = l.Loaded()
	case queryUnload:
		err = l.Unload(ctx, q.Name)
	case queryCreate:
		m, err = l.store.Build(ctx, q.Name, q.Recipe)
		l.changed()
	case queryDelete:
		if err = models.ErrNotFound; l.store.IsDerived(q.Name) {
			err = l.Delete(ctx, q.Name)
		}
	default:
		return modelReply{}
	}
	reply.Definition, reply.Refused = m.Definition(), asAPIError(q.Name, err)
	return reply
}

func (p *peers) queryModels(ctx context.Context, id member.ID, q modelQuery, timeout time.Duration) (reply modelReply, err error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	s, err := p.link.OpenBound(ctx, id, serviceModel)
	if err == nil {
		defer s.Close()
		if err = writeJSON(s, piece{Query: &q}); err == nil {
			err = readJSON(s, answerMax, &reply)
		}
	}
	switch {
	case err != nil:
		return reply, api.Busy(http.StatusServiceUnavailable, time.Second, "node %s does not respond: %v; try again", p.name(id), err)
	case !reply.Understood:
		return reply, errOlderPeer
	case reply.Refused != nil:
		return reply, reply.Refused
	}
	return reply, nil
}

// peerCard is a model as one peer lists it.
type peerCard struct {
	api.Model
	holder member.Member
}

// listedBy returns the peers' cards that match, in a stable order. Those with a definition
// come first, since older nodes list the same model without its settings.
func (p *peers) listedBy(match func(peerCard) bool) []peerCard {
	if p == nil {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	var cards []peerCard
	for id, v := range p.mu.views {
		for _, c := range v.cards {
			if card := (peerCard{c, v.member}); id != member.ID(p.node.id) && match(card) {
				cards = append(cards, card)
			}
		}
	}
	slices.SortStableFunc(cards, func(a, b peerCard) int {
		return cmp.Or(cmp.Compare(b.DefinitionID, a.DefinitionID), cmp.Compare(a.holder.ID, b.holder.ID))
	})
	return cards
}

// servingName returns the cards of the serving peers that have a name.
func (p *peers) servingName(name string) []peerCard {
	return p.listedBy(func(c peerCard) bool { return c.holder.Serves() && bareName(c.Name) == bareName(name) })
}

// definitionFrom asks one peer. An older one has only single files: the result is then nil.
func (p *peers) definitionFrom(ctx context.Context, id member.ID, m target) (*models.Definition, error) {
	reply, err := p.queryModels(ctx, id, modelQuery{Op: queryDefinition, Name: m.Name, Digest: m.Digest}, modelQueryTimeout)
	if errors.Is(err, errOlderPeer) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return &reply.Definition, reply.Definition.Validate(m.Digest)
}

// definition returns the settings and files of a model that peers list, or nil for a
// single file without settings. Only a peer with the same name can say: the same weights
// under another name may have other settings. Each version is fetched once.
func (n *Node) definition(ctx context.Context, m target) (d *models.Definition, err error) {
	cards := n.peers.listedBy(func(c peerCard) bool { return bareName(c.Name) == bareName(m.Name) && c.Digest == m.Digest })
	if slices.ContainsFunc(cards, func(c peerCard) bool { return c.holder.Serves() }) {
		cards = slices.DeleteFunc(cards, func(c peerCard) bool { return !c.holder.Serves() })
	}
	if len(cards) > 0 && cards[0].DefinitionID == "" {
		return nil, nil
	}
	err = errors.New("no node lists it")
	for _, c := range cards {
		if c.DefinitionID == "" {
			break
		}
		d, err = n.library.definitions.get(c.Digest+c.DefinitionID, func() (*models.Definition, error) {
			d, err := n.peers.definitionFrom(ctx, c.holder.ID, m)
			if err == nil && (d == nil || d.ID() != c.DefinitionID) {
				err = fmt.Errorf("it has just changed on node %s", c.holder.Name)
			}
			return d, err
		})
		if err == nil {
			return d, nil
		}
	}
	return nil, api.Busy(http.StatusServiceUnavailable, time.Second, "the settings of model %s are unavailable: %v", m.Name, err)
}

// peerTarget completes a model whose name only peers have.
func (n *Node) peerTarget(t target) (target, error) {
	if t.Digest == "" { // it cannot be used before its holder has hashed it
		return t, nil
	}
	d, err := n.definition(n.stopping, t)
	if err != nil {
		return target{}, err
	}
	if m, ok := n.byDigest(t.Digest); ok { // the same weights under another name
		t = target{Model: m, here: true}
	}
	if t.Settings = (models.Settings{}); d != nil {
		t.Settings = d.Settings
	}
	return t, nil
}
