package runner

import (
	"reflect"

	"tandem/node/engine"
)

// hostDrift is the part of the host memory, as a divisor, by which that may change before the plan of
// a model on GPUs is made again.
const hostDrift = 8

// usualPlan is how a model would run on an empty node. On GPUs, finding it takes thousands of
// placements, and every report asks for it, for each model.
type usualPlan struct {
	layout engine.Layout
	err    error
	fast   Fast // zero if it has no layer on a GPU

	request engine.LayoutRequest
	devices []engine.Device
}

// update plans again unless the last plan still holds, and reports whether it did. devices are those of r
// without the memory of other programs, and fits says whether the minimal layout of r exists.
func (p *usualPlan) update(r engine.LayoutRequest, devices []engine.Device, fits bool) bool {
	if fits && p.holdsFor(r) && reflect.DeepEqual(devices, p.devices) {
		return false
	}
	*p = usualPlan{request: r, devices: devices}
	p.layout, p.err = engine.PlanLayout(r)
	if p.err == nil && p.layout.Offload.Layers > 0 {
		r.Devices = devices
		p.fast = FastContexts(r)
	}
	return true
}

func (p *usualPlan) holdsFor(r engine.LayoutRequest) bool {
	before, now := p.request.Host-p.request.Reserved, r.Host-r.Reserved
	r.Host = p.request.Host
	r.Reserved = p.request.Reserved
	return p.fast.Context > 0 && max(now-before, before-now) <= before/hostDrift && reflect.DeepEqual(r, p.request)
}
