package reports

import (
	"cmp"
	"slices"

	"tandem/node/internal/contract"
	"tandem/scheduler"
)

// Releases up to 0.2.0 report no residents, so these are assumed.
const (
	olderMaxModels = 2
	olderDemand    = 1.0 / scheduler.DemandSeconds // one recent request
	unknownBytes   = 1 << 50
)

// FillGaps completes the report of an older release, so that no reader needs to know of those.
// cards are its node's models, and stages what pipelines have placed there. It may be repeated.
func (r *LoadReport) FillGaps(cards []contract.Model, stages []scheduler.Occupant) {
	if r.Memory != nil && !r.Inferred {
		return
	}
	if r.NoDiskCache && !slices.Contains(r.Capabilities, CapNoDisk) {
		r.Capabilities = append(slices.Clip(r.Capabilities), CapNoDisk)
	}
	r.Inferred, r.Memory, r.Models = true, &scheduler.Memory{HostBytes: unknownBytes}, slices.Clone(r.Models)
	if s := r.Stages; s != nil {
		r.Memory.HostBytes = s.HostBytes + s.GPUBytes // it does not report which of them a model takes
	}
	for i := range r.Models {
		l := &r.Models[i]
		card := CardOf(cards, l.Name)
		l.Engine, l.EmbedContext = cmp.Or(l.Engine, contract.EmbeddedEngine), cmp.Or(l.EmbedContext, l.Context)
		l.Facts = ModelFacts{Size: card.Size, HostBytes: card.Memory}
		if l.Loaded {
			r.Memory.Residents = append(r.Memory.Residents, r.occupant(l, card))
		}
	}
	loaded := len(r.Memory.Residents)
	r.Memory.Residents = append(r.Memory.Residents, stages...)
	for i := range r.Models {
		l := &r.Models[i]
		victims := r.Memory.Displaced(max(l.Facts.HostBytes, l.Facts.Size), 0)
		if len(victims) == 0 && loaded >= olderMaxModels {
			victims = r.Memory.Residents[:1]
		}
		l.Evicts = nil
		for _, v := range victims {
			l.Evicts = append(l.Evicts, slices.Index(r.Memory.Residents, v))
		}
	}
}

func (r *LoadReport) occupant(l *ModelLoad, card contract.Model) scheduler.Occupant {
	o := scheduler.Occupant{Name: l.Name, Digest: l.Digest, Kind: scheduler.OccupantModel, HostBytes: max(card.Memory, card.Size), Demand: olderDemand}
	switch {
	case r.Stages != nil && r.Stages.Heads[l.Digest] != nil:
		o.Kind, o.HostBytes = scheduler.OccupantPipeline, 0
	case !slices.Contains(card.Capabilities, "completion"):
		o.Kind = scheduler.OccupantEmbeddings
	}
	return o
}

// CardOf finds the card of a name; it is zero if there is none.
func CardOf(cards []contract.Model, name string) contract.Model {
	if i := slices.IndexFunc(cards, func(c contract.Model) bool { return c.Name == name }); i >= 0 {
		return cards[i]
	}
	return contract.Model{}
}

// Victims is what loading one of the node's models would displace.
func (r *LoadReport) Victims(l *ModelLoad) (victims []scheduler.Occupant) {
	for _, i := range l.Evicts {
		if !l.Loaded && i >= 0 && i < len(r.Memory.Residents) {
			victims = append(victims, r.Memory.Residents[i])
		}
	}
	return victims
}
