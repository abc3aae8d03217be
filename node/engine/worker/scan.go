package worker

import (
	"cmp"
	"context"
	"errors"
	"os"
	"slices"
	"sync"

	"tandem/node/engine"
)

// lister is a driver that can list its devices without querying the GPUs, whose memory is then zero.
type lister interface {
	// ListDevices queries only the GPU of a name, which may be "".
	ListDevices(query string) []engine.Device
}

// inventory is the result of a scan.
type inventory struct {
	devices []engine.Device
	// separable says that each card has turned out to be the one that its selection shows.
	separable bool
}

// scan lists the devices with their free memory. A card that refuses a query has none, and keeps the
// size that it has in earlier. It fails if no card answers, for another reason than memory.
func scan(ctx context.Context, c Config, earlier []engine.Device) (*library, *inventory, error) {
	p, r, err := launch(ctx, c, gpuCallLimit*c.StallTime, &request{Op: opProbe, List: true})
	if err != nil {
		return nil, nil, err
	}
	defer p.close()
	defer context.AfterFunc(ctx, p.kill)()
	l := r.Library
	inv := &inventory{devices: l.Devices}
	if !l.Listed || !slices.ContainsFunc(l.Devices, isGPU) {
		return l, inv, nil
	}

	queried, err := queryEach(ctx, c, l.Devices)
	if inv.separable = queried != nil; !inv.separable && err == nil {
		queried, err = queryAll(p, c, l.Devices)
	}
	if err != nil {
		return nil, nil, cmp.Or(context.Cause(ctx), err)
	}
	for i, d := range queried {
		same := func(o engine.Device) bool { return o.Name == d.Name && o.Description == d.Description }
		if k := slices.IndexFunc(earlier, same); k >= 0 && d.TotalBytes == 0 {
			queried[i].TotalBytes = earlier[k].TotalBytes
			queried[i].ID = earlier[k].ID
		}
	}
	inv.devices = queried
	return l, inv, nil
}

// queryAll asks the worker that has listed the devices.
func queryAll(p *process, c Config, listed []engine.Device) ([]engine.Device, error) {
	r, err := p.call(&p.lanes[0], gpuCallLimit*c.StallTime, &request{Op: opProbe})
	switch {
	case err == nil:
		return r.Library.Devices, nil
	case lacksMemory(err):
		return listed, nil
	}
	return nil, withoutCrash(err)
}

var errOtherCard = errors.New("the selection shows another card")

// queryEach asks a worker for each GPU. It returns nil and no error if the GPUs cannot be selected.
func queryEach(ctx context.Context, c Config, listed []engine.Device) ([]engine.Device, error) {
	selections := map[int]selection{}
	var separates bool
	for i, d := range listed {
		if isGPU(d) {
			selections[i] = selectCards(listed, []string{d.Name}, os.Getenv)
			separates = separates || selections[i].env != nil
		}
	}
	if !separates {
		return nil, nil
	}

	devices, errs := slices.Clone(listed), make([]error, len(listed))
	var queries sync.WaitGroup
	for i, s := range selections {
		queries.Go(func() { devices[i], errs[i] = queryOne(ctx, c, listed[i], s) })
	}
	queries.Wait()
	if slices.Contains(errs, errOtherCard) || sameCardTwice(devices) {
		return nil, nil
	}
	faults := slices.DeleteFunc(errs, func(err error) bool { return err == nil || lacksMemory(err) })
	if len(faults) == len(selections) {
		return nil, faults[0]
	}
	for _, err := range faults {
		c.Log.Warn("a GPU does not report its memory, and counts as full", "error", err)
	}
	return devices, nil
}

// sameCardTwice reports whether two selections of one backend have shown the same bus id. That happens with a
// Vulkan driver that is listed twice, because GGML_VK_VISIBLE_DEVICES counts before ggml removes duplicates.
func sameCardTwice(devices []engine.Device) bool {
	seen := map[[2]string]bool{}
	for _, d := range devices {
		backend, _ := splitName(d.Name)
		card := [2]string{backend, d.ID}
		if d.ID != "" && seen[card] {
			return true
		}
		seen[card] = true
	}
	return false
}

// queryOne returns the listed card after an error.
func queryOne(ctx context.Context, c Config, listed engine.Device, s selection) (engine.Device, error) {
	alias := translate(listed.Name, s.names, s.aliases)
	p, r, err := launch(ctx, s.config(c), gpuCallLimit*c.StallTime, &request{Op: opProbe, List: true, Text: alias})
	if err != nil {
		return listed, err
	}
	p.close()
	backend, _ := splitName(alias)
	seen := ofBackend(r.Library.Devices, backend)
	if len(seen) != 1 || seen[0].Description != listed.Description {
		return listed, errOtherCard
	}
	s.rename(seen)
	return seen[0], nil
}
