package simulation

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"time"
)

// key is a created API key.
type key struct {
	name, secret       string
	deleted            time.Time // zero while it is valid
	doubtful           bool      // its deletion has failed, perhaps halfway
	deletedAway        bool      // on a node that may not have reached its peers
	creation, deletion news
}

// Counts of the responses to keys that were judged.
const (
	keysChecked        = "keys-checked"
	revocationsChecked = "revocations-checked"
)

func (w *world) createKey(n *host) bool {
	k := &key{name: fmt.Sprint("key", time.Now().UnixMilli())}
	r := w.admin(n, "/admin/keys/create", object{"name": k.name})
	var created struct{ Key string }
	if !r.ok() || json.Unmarshal(r.body, &created) != nil {
		return false
	}
	k.secret = created.Key
	w.locked(func() {
		k.creation = w.newsFrom(n)
		w.keys = append(w.keys, k)
	})
	return true
}

func (w *world) deleteKey(n *host) bool {
	var k *key
	var wasDoubtful bool
	w.locked(func() {
		if i := slices.IndexFunc(w.keys, func(k *key) bool { return k.deleted.IsZero() }); i >= 0 {
			k = w.keys[i]
			wasDoubtful = k.doubtful
			k.doubtful = true
		}
	})
	if k == nil {
		return false
	}
	if r := w.admin(n, "/admin/keys/delete", object{"key": k.name}); !r.ok() {
		w.locked(func() { k.doubtful = wasDoubtful || !r.refused() })
		return false
	}
	w.locked(func() {
		k.deleted = time.Now()
		k.doubtful = false
		k.deletion = w.newsFrom(n)
		k.deletedAway = n.troubles[Unplug] || n.troubles[stranded] || time.Since(n.changed) < newsTime
	})
	w.pending.Go(func() {
		const spreads = 10 * time.Second
		<-time.After(spreads)
		w.checkKey(k)
	})
	return true
}

// checkKey asks every node that can be reached, and judges those that are steady.
func (w *world) checkKey(k *key) {
	for _, n := range w.nodes {
		began := time.Now()
		if !w.responsive(n) {
			continue
		}
		r := w.request(n, k.secret, "/v1/models", nil)
		w.locked(func() {
			switch {
			case k.doubtful || r.err != nil || !n.steady(began):
			case k.deleted.IsZero() && !w.rewound.IsZero() && len(k.creation) == 0:
			case !k.deleted.IsZero() && (k.deletedAway || w.rewound.After(k.deleted)) && !w.anyKnows(k.deletion, began):
			case !k.deleted.IsZero() && r.status != http.StatusUnauthorized:
				w.violateLocked(DeletedKey, "%s answers %s with %d", n.plan.Name, k.name, r.status)
			case k.deleted.IsZero() && !r.ok():
				w.violateLocked(CreatedKey, "%s answers %s with %v", n.plan.Name, k.name, r)
			default:
				w.result.Counts[keysChecked]++
			}
		})
	}
}

// anyKnows reports whether a steady host knows of a change. The caller holds the lock.
func (w *world) anyKnows(change news, by time.Time) bool {
	return slices.ContainsFunc(w.nodes, func(n *host) bool { return n.steady(by) && w.mustKnow(n, change, by) })
}

// checkRevocations sends each deleted key to the nodes that must have heard of its deletion. No
// fault excuses them.
func (w *world) checkRevocations() {
	var keys []*key
	w.locked(func() { keys = slices.Clone(w.keys) })
	for _, k := range keys {
		for _, n := range w.nodes {
			w.pending.Go(func() { w.checkRevocation(n, k) })
		}
	}
}

func (w *world) checkRevocation(n *host, k *key) {
	began := time.Now()
	var knows bool
	w.locked(func() { knows = w.mustKnow(n, k.deletion, began) })
	if !knows || !w.responsive(n) {
		return
	}
	r := w.request(n, k.secret, "/v1/models", nil)
	w.locked(func() {
		switch {
		case r.err != nil || !w.mustKnow(n, k.deletion, began):
		case r.ok():
			w.violateLocked(DeletedKey, "%s has heard that %s was deleted, and accepts it", n.plan.Name, k.name)
		default:
			w.result.Counts[revocationsChecked]++
		}
	})
}
