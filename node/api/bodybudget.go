package api

import (
	"context"
	"net/http"
	"slices"
	"sync"
	"time"
)

// bodyBudget bounds the bodies of all requests in flight. A body claims its length before it is
// read, and until its request ends; while it waits, TCP holds its client back.
type bodyBudget struct{ medium, large *bodyClass }

func newBodyBudget() bodyBudget {
	return bodyBudget{&bodyClass{capacity: mediumCapacity, share: mediumShare}, &bodyClass{capacity: largeCapacity, share: largeShare}}
}

// bodyClass is the budget for bodies of similar length. Tenants take turns, and the bodies of one
// tenant are admitted in order.
//
// Invariant: used is the sum of all tenants' held bytes, used <= capacity, and held <= share.
type bodyClass struct {
	capacity, share int64

	mu      sync.Mutex
	used    int64
	tenants []*bodyTenant // those that hold or wait; the next in turn first
}

type bodyTenant struct {
	name    string
	held    int64
	waiting []*bodyClaim
}

// bodyClaim is one request's part of the budget. The zero value holds nothing.
type bodyClaim struct {
	class   *bodyClass
	tenant  *bodyTenant
	size    int64         // of the body
	held    int64         // guarded by class.mu
	granted chan struct{} // closed when it is admitted
}

type bodyClaimKey struct{}

// withBodyClaim gives a request its claim. Call release when the handler has returned: the context
// ends earlier if the client leaves.
func withBodyClaim(r *http.Request) (_ *http.Request, release func()) {
	claim := &bodyClaim{}
	return r.WithContext(context.WithValue(r.Context(), bodyClaimKey{}, claim)), claim.release
}

func bodyClaimOf(ctx context.Context) *bodyClaim {
	claim, _ := ctx.Value(bodyClaimKey{}).(*bodyClaim)
	return claim
}

// acquire waits until a body of some size may be read.
func (b bodyBudget) acquire(ctx context.Context, claim *bodyClaim, tenant string, size int64) error {
	class := b.large
	if size <= mediumBody {
		class = b.medium
	}
	class.enqueue(claim, tenant, size)
	timeout := time.NewTimer(bodyWait)
	defer timeout.Stop()
	select {
	case <-claim.granted:
		return nil
	case <-ctx.Done():
		claim.release()
		return context.Cause(ctx)
	case <-timeout.C:
		claim.release()
		return Busy(http.StatusTooManyRequests, 10*time.Second, "this request waited %v behind other large requests; send fewer at once, or smaller ones", bodyWait)
	}
}

func (c *bodyClass) enqueue(claim *bodyClaim, name string, size int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	i := slices.IndexFunc(c.tenants, func(t *bodyTenant) bool { return t.name == name })
	if i < 0 {
		i, c.tenants = len(c.tenants), append(c.tenants, &bodyTenant{name: name})
	}
	*claim = bodyClaim{class: c, tenant: c.tenants[i], size: size, granted: make(chan struct{})}
	claim.tenant.waiting = append(claim.tenant.waiting, claim)
	c.grantLocked()
}

// grantLocked admits what fits. A tenant whose turn it is keeps it until there is space, so that
// smaller bodies of others cannot starve it.
func (c *bodyClass) grantLocked() {
	for {
		i := slices.IndexFunc(c.tenants, func(t *bodyTenant) bool { return len(t.waiting) > 0 && t.held+t.waiting[0].size <= c.share })
		if i < 0 || c.used+c.tenants[i].waiting[0].size > c.capacity {
			return
		}
		tenant := c.tenants[i]
		claim := tenant.waiting[0]
		tenant.waiting = tenant.waiting[1:]
		claim.holdLocked(claim.size)
		close(claim.granted)
		c.tenants = append(slices.Delete(c.tenants, i, i+1), tenant)
	}
}

func (c *bodyClaim) holdLocked(bytes int64) {
	c.class.used += bytes - c.held
	c.tenant.held += bytes - c.held
	c.held = bytes
}

// shrinkTo records the true length of an admitted body.
func (c *bodyClaim) shrinkTo(size int64) {
	c.size = size
	c.keep(size)
}

// prepared lowers the claim of a request that was accepted.
func (c *bodyClaim) prepared() { c.keep(c.size / preparedDivisor) }

// release ends the claim, or its wait. It may be called again.
func (c *bodyClaim) release() { c.keep(0) }

// keep gives back what the claim holds beyond some bytes.
func (c *bodyClaim) keep(bytes int64) {
	if c.class == nil {
		return
	}
	c.class.mu.Lock()
	defer c.class.mu.Unlock()
	c.holdLocked(min(bytes, c.held))
	c.tenant.waiting = slices.DeleteFunc(c.tenant.waiting, func(other *bodyClaim) bool { return other == c })
	c.class.tenants = slices.DeleteFunc(c.class.tenants, func(t *bodyTenant) bool { return t.held == 0 && len(t.waiting) == 0 })
	c.class.grantLocked()
}
