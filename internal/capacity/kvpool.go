package capacity

// kvFreeStep is the unit of reported free tokens, so that a report does not change with every token.
const kvFreeStep = 256

// KVPool is the state of an engine whose slots share their rows.
type KVPool struct {
	Slots, Running, Queued int
	Free                   int // the longest prompt that it would admit now
}

// Reported is what routers are told of a pool. Slots that a usual request could not use are left
// out, so a slot is free only if there are rows for it.
func (p KVPool) Reported() KVPool {
	if p.Running == 0 {
		return p
	}
	p.Free -= p.Free % kvFreeStep
	if p.Free == 0 || p.Queued > 0 {
		p.Slots = p.Running
	}
	return p
}
