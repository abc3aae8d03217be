package prompt

import (
	"hash/maphash"
	"sync"
	"time"

	"tandem/node/internal/contract"
)

const (
	// A conversation gets the present date after a pause of maxPause, or at the age of maxDateAge.
	// So its date is never more than one day behind.
	maxPause   = time.Hour
	maxDateAge = 24 * time.Hour

	// datesKept is how many of the latest requests are remembered, at least.
	datesKept = 8192
)

// Dates keeps the time that templates print constant during a conversation. They print it near
// the start of the prompt, so a new date would make the whole cached prefix useless.
// It holds only hashes of messages. The zero value is ready for concurrent use.
type Dates struct {
	mu     sync.Mutex
	recent map[uint64]datedRequest
	older  map[uint64]datedRequest
}

type datedRequest struct {
	printed time.Time
	arrived time.Time
}

var datesSeed = maphash.MakeSeed()

// Stamp returns a copy of r with Now set: to the time of the earlier request that r continues,
// or else to now. A request continues another if it has all its messages, and then a response.
func (d *Dates) Stamp(r *contract.Request, now time.Time) *contract.Request {
	if r.Messages == nil {
		return r
	}
	now = now.Round(0) // the monotonic clock may stand still while the machine sleeps
	earlier, own := conversationKeys(r)
	stamped := *r
	stamped.Now = now

	d.mu.Lock()
	defer d.mu.Unlock()
	before := d.latest(earlier)
	if pause := now.Sub(before.arrived); pause.Abs() < maxPause && now.Sub(before.printed) < maxDateAge {
		stamped.Now = before.printed
	}
	if d.recent == nil || len(d.recent) >= datesKept {
		d.older = d.recent
		d.recent = map[uint64]datedRequest{}
	}
	d.recent[own] = datedRequest{printed: stamped.Now, arrived: now}
	return &stamped
}

// latest returns the request with the last of the keys that is known, or the zero value.
func (d *Dates) latest(keys []uint64) (found datedRequest) {
	for _, key := range keys {
		if request, ok := d.recent[key]; ok {
			found = request
		} else if request, ok := d.older[key]; ok {
			found = request
		}
	}
	return found
}

// conversationKeys hashes the messages before each response in r, and all its messages.
func conversationKeys(r *contract.Request) (earlier []uint64, own uint64) {
	var h maphash.Hash
	h.SetSeed(datesSeed)
	maphash.WriteComparable(&h, r.Tenant)
	images := r.ImageDigests() // an image's marker differs between requests
	for _, m := range r.Messages {
		if m.Role == "assistant" {
			earlier = append(earlier, h.Sum64())
		}
		maphash.WriteComparable(&h, [2]string{m.Role, images.Replace(m.Content)})
	}
	return earlier, h.Sum64()
}
