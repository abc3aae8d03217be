package simulation

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"tandem/node"
)

const (
	warmUpRounds, countedRounds = 3, 3
	roundPause                  = 10 * time.Second
	rushPause                   = 200 * time.Millisecond
	// sleepSlack is how long after its --sleep-after a node must be asleep.
	sleepSlack = 3 * time.Minute
)

// Counts of the checks that apply only to some households.
const (
	loadsChecked = "loads-checked"
	sleepChecked = "sleep-checked"
	woken        = "woken"
)

// checkHealed checks what must hold once all faults have ended.
func (w *world) checkHealed() {
	<-time.After(grace)
	unloaded := time.Now()
	w.rush()
	w.checkLoadsStop(unloaded)
	w.checkAliases()
	w.checkUpstreams()
	w.checkSleep()
	w.wakeAll()
	w.checkMembers()
	w.checkDefaults()
	w.checkCables()
	w.checkClaims()
	w.checkListings()
	for _, k := range w.keys {
		w.checkKey(k)
	}
	w.checkWakes()
	w.checkRest()
	w.checkLoadCount()
}

// wakeAll wakes the sleepers. A node that was awake only for a pin may then hand it to one of them
// and fall asleep, so it is woken in turn.
func (w *world) wakeAll() {
	awake := slices.DeleteFunc(slices.Clone(w.nodes), (*host).Asleep)
	for _, n := range w.nodes {
		n.Resume()
	}
	const rejoin = 30 * time.Second // less than any --sleep-after
	<-time.After(rejoin)
	for _, n := range awake {
		w.attend(n)
	}
}

func (n *host) status() node.Status { return n.Status(context.Background()).(node.Status) }

// loadsSince counts the loads since a time. Reloads are those of a file that the node had loaded
// before, after all models were unloaded.
func (w *world) loadsSince(since, unloaded time.Time) (loads, reloads int) {
	for _, n := range w.nodes {
		seen := map[string]bool{}
		for _, l := range n.Loads() {
			if !l.At.Before(since) {
				loads++
				if seen[l.Options.Path] {
					reloads++
				}
			}
			seen[l.Options.Path] = !l.At.Before(unloaded)
		}
	}
	return loads, reloads
}

// rush asks for all models at nearly the same time, so that each request arrives while others
// load. The model that may have to be split comes last.
func (w *world) rush() {
	for _, m := range w.models {
		w.admin(w.nodes[0], "/api/generate", object{"model": m.Name, "keep_alive": 0})
	}
	for i, m := range slices.Backward(w.models) {
		<-time.After(rushPause)
		w.pending.Go(func() {
			began := time.Now()
			w.ask(w.nodes[0], m, int64(i), false)
			w.checkLoadedOnce(m, began)
		})
	}
	w.pending.Wait()
}

// checkLoadedOnce finds a model that was evicted before it had served the request that waited for it.
func (w *world) checkLoadedOnce(m *model, since time.Time) {
	allowed := 1
	w.locked(func() {
		if m.pinned > 0 { // the planner loads it too, perhaps on a node for which the request does not wait
			allowed++
		}
	})
	for _, n := range w.nodes {
		loads := 0
		for _, l := range n.Loads() {
			if !l.At.Before(since) && m.newest > 0 && strings.HasSuffix(l.Options.Path, m.digests[m.newest-1]) {
				loads++
			}
		}
		if loads > allowed {
			w.violate(LoadsStop, "%s loaded %s %d times for one request", n.plan.Name, m.Name, loads)
		}
	}
}

// checkLoadsStop asks for all models in turn, through all entry nodes.
func (w *world) checkLoadsStop(unloaded time.Time) {
	var models []Model
	machines := map[string][]Machine{}
	certain := true
	for _, m := range w.models {
		certain = certain && !m.doubtful && m.pinned <= 1
		if !m.deleted {
			models = append(models, m.Model)
		}
		for n := range m.holders {
			machines[m.Name] = append(machines[m.Name], n.plan)
		}
	}
	roomy := certain && fitTogether(models, machines, map[string]int64{})
	if !roomy {
		w.askInRounds(0, 1)
		return
	}
	w.askInRounds(0, warmUpRounds)
	w.count(loadsChecked)
	// A model may still move to a better node, or get a replica. Swapping loads in every round.
	rounds := warmUpRounds
	countLoads := func() (loads, reloads int) {
		w.house.Notef("loads are counted from here")
		since := time.Now()
		w.askInRounds(rounds, countedRounds)
		rounds += countedRounds
		return w.loadsSince(since, unloaded)
	}
	counted := time.Now()
	loads, reloads := countLoads()
	// Several models move at once when a long prompt wakes a faster node, and any may have lost enough
	// time for a move just now. Loads must stop after that.
	if moves := reloads == 0 || w.movedSince(counted); loads >= countedRounds && moves {
		loads, _ = countLoads()
	}
	if loads >= countedRounds {
		w.violate(LoadsStop, "%d loads in the last %d of %d rounds over all models", loads, countedRounds, rounds)
	}
}

func (w *world) askInRounds(first, count int) {
	for round := first; round < first+count; round++ {
		for i, m := range w.models {
			w.ask(w.entry(w.nodes[(round+i)%len(w.nodes)]), m, int64(round*len(w.models)+i), false)
		}
		<-time.After(roundPause)
	}
}

// checkLoadCount finds loads that nothing has asked for. The factor allows for a model that
// returns after it has made way.
func (w *world) checkLoadCount() {
	loads := 0
	for _, n := range w.nodes {
		for _, l := range n.Loads() {
			if !l.Options.Stage.Input && !l.Options.Stage.Rank {
				loads++
			}
		}
	}
	w.locked(func() {
		if reasons := len(w.demands) + len(w.history) + len(w.nodes) + len(w.habits); loads > 2*reasons {
			w.violateLocked(LoadsStop, "%d loads for %d requests, commands and faults", loads, reasons)
		}
	})
}

func (w *world) checkMembers() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, n := range w.nodes {
		cluster := n.status().Cluster
		if !cluster.Quorum {
			w.violateLocked(QuorumReturns, "%s has no quorum: %s", n.plan.Name, cluster.Reason)
		}
		states := map[string]string{}
		for _, m := range cluster.Members {
			states[m.ID] = m.State
		}
		for _, other := range w.nodes {
			if state := states[other.ID()]; state != "ready" && state != "alive" {
				w.violateLocked(MembersRight, "%s sees %s as %q", n.plan.Name, other.plan.Name, state)
			}
			delete(states, other.ID())
		}
		for id, state := range states {
			if state != "failed" && state != "left" {
				w.violateLocked(MembersRight, "%s sees %s, which no longer exists, as %q", n.plan.Name, id, state)
			}
		}
	}
}

// listing is an entry of /api/tags.
type listing struct {
	Name, Digest string
	Modified     time.Time `json:"modified_at"`
}

func (w *world) checkListings() {
	for _, n := range w.nodes {
		r := w.request(n, ownerKey, "/api/tags", nil)
		var tags struct{ Models []listing }
		if !r.ok() || json.Unmarshal(r.body, &tags) != nil {
			w.violate(TrueReason, "%s does not list its models: %v", n.plan.Name, r)
		}
		for _, m := range w.models {
			listed := slices.ContainsFunc(tags.Models, func(l listing) bool { return strings.TrimSuffix(l.Name, ":latest") == m.Name })
			var told, claimed bool
			w.locked(func() {
				told = len(m.news) > 0 // or the only node that knew was reinstalled
				claimed = w.claimed(m)
			})
			if claimed && !listed {
				w.violate(ModelStays, "%s does not list %s", n.plan.Name, m.Name)
			}
			if listed && m.deleted && !m.doubtful && told {
				w.violate(DeletedStays, "%s lists %s", n.plan.Name, m.Name)
			}
		}
	}
}

// checkSleep lets the household idle.
func (w *world) checkSleep() {
	var longest int
	var stayOn []Machine
	for _, n := range w.nodes {
		longest = max(longest, n.plan.SleepMinutes)
		if n.plan.SleepMinutes == 0 {
			stayOn = append(stayOn, n.plan)
		}
	}
	if longest == 0 {
		return
	}
	<-time.After(time.Duration(longest)*time.Minute + sleepSlack)
	var pinned []Model
	machines, single := map[string][]Machine{}, true
	for _, m := range w.models {
		if m.pinned > 0 {
			pinned, machines[m.Name] = append(pinned, m.Model), stayOn
			single = single && m.pinned == 1
		}
	}
	pinsNeedNoSleeper := single && fitTogether(pinned, machines, map[string]int64{})
	for _, n := range w.nodes {
		if n.plan.SleepMinutes == 0 {
			continue
		}
		w.count(sleepChecked)
		if n.Asleep() {
			continue
		}
		members := n.status().Cluster.Members
		reason := members[slices.IndexFunc(members, func(m node.Member) bool { return m.ID == n.ID() })].Detail
		w.locked(func() {
			neededForPin := !pinsNeedNoSleeper && len(pinned) > 0 && strings.Contains(reason, "pinned")
			if !neededForPin {
				w.violateLocked(SleepersSleep, "%s is awake: %s", n.plan.Name, reason)
			}
		})
	}
}

// checkWakes looks for a reason for each wake.
func (w *world) checkWakes() {
	// The packets for a request go on after its client has left, until --wake-timeout.
	const wakeTimeout = 90 * time.Second
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, n := range w.nodes {
		for _, at := range n.Wakes() {
			w.result.Counts[woken]++
			var wanted, useful bool
			for _, d := range w.demands {
				if !d.began.After(at) && !at.After(d.ended.Add(wakeTimeout)) {
					wanted, useful = true, useful || !d.hopeless
				}
			}
			switch {
			case !useful && w.expects(n, at):
				w.result.Counts[wokenAhead]++
			case !wanted:
				w.violateLocked(NoVainWake, "%s was woken at %s, without a request", n.plan.Name, at.Format(time.TimeOnly))
			case !useful:
				w.violateLocked(NoVainWake, "%s was woken at %s, for a model that fits nowhere", n.plan.Name, at.Format(time.TimeOnly))
			}
		}
		if needless := n.NeedlessWakePackets(); needless > 0 {
			w.violateLocked(NoVainWake, "%s got %d wake packets while it had long been running", n.plan.Name, needless)
		}
	}
}

// pinLoadTime covers a load that a pin may start at any moment, and that counts as a queued request.
const pinLoadTime = time.Minute

func (w *world) checkRest() {
	for _, n := range w.nodes {
		for end := time.Now().Add(pinLoadTime); n.status().Requests.Queued > 0 && time.Now().Before(end); {
			<-time.After(time.Second)
		}
		s := n.status()
		held := s.Requests.Running + s.Requests.Queued + s.OpenStreams + s.KV.BlocksHeld + s.Reservations
		for _, u := range s.Upstreams {
			for _, m := range u.Models {
				if m.Running+m.Queued > 0 {
					w.violate(NothingIsLeftOver, "%s counts %d running and %d queued requests on %s", n.plan.Name, m.Running, m.Queued, u.Name)
				}
			}
		}
		if held > 0 {
			w.violate(NothingIsLeftOver, "%s has requests %+v, %d streams, %d blocks in use and %d reservations",
				n.plan.Name, s.Requests, s.OpenStreams, s.KV.BlocksHeld, s.Reservations)
		}
	}
}
