package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"

	"tandem/cluster/member"
)

// Times of the joiner in paces (Config.Pace, half a second by default).
const (
	retryFirst = 2   // after the first failure
	retryMost  = 60  // at most, for what was given
	lostFirst  = 10  // before a lost node is looked for where it was
	lostMost   = 60  // at most, at first
	lostSoon   = 12  // attempts until it is looked for half as often
	askAgain   = 120 // what is not urgent: this node's own address, and any while there are others
	roundsMost = 16  // addresses that are tried at a time
	searchFrom = 3   // attempts in vain, after which mDNS is asked, too
)

// lostFor is how long a lost node is looked for.
const lostFor = 24 * time.Hour

// attempt is the history of one address that is to be joined.
type attempt struct {
	next     time.Time // not before
	fails    int
	failing  time.Time // since when
	id       member.ID // who answered there last
	standing bool      // that node has been there since
	looks    int       // in a row at a name that may lead to further nodes; 0: it does not
}

// failed sets the time of the next attempt: doubled each time, a little at random so
// that nodes do not come in step.
func (a *attempt) failed(now time.Time, first, most time.Duration, random func() float64) {
	if a.fails == 0 {
		a.failing = now
	}
	delay := most
	if a.fails < 16 && first<<a.fails < most {
		delay = first << a.fails
	}
	a.fails++
	a.next = now.Add(time.Duration(float64(delay) * (0.8 + 0.4*random())))
}

// job is one thing to try: an address that was given, a node that was lost, or mDNS.
type job struct {
	key    string
	target target    // of what was given
	lost   member.ID // of a node that was lost
	place  place
}

func (j job) String() string {
	if j.lost != "" {
		return who(j.place.name, j.lost, j.place.addr.String())
	}
	return j.target.String()
}

// joiner connects to the given addresses, to lost nodes and to those that mDNS finds.
type joiner struct {
	cluster *Cluster
	history map[string]*attempt // by job key
	earlier []member.ID         // the peers of the node's last run
}

func newJoiner(c *Cluster) *joiner {
	earlier, _ := c.memory.wanted()
	return &joiner{cluster: c, history: map[string]*attempt{}, earlier: earlier}
}

// loop tries whatever is not joined, until the cluster is closed.
func (jn *joiner) loop() {
	c := jn.cluster
	for {
		due, next := jn.plan(time.Now())
		if len(due) > 0 {
			jn.tryAll(due)
			continue
		}
		timer := time.NewTimer(time.Until(next))
		select {
		case <-timer.C:
		case <-c.wake:
		case <-c.ctx.Done():
		}
		timer.Stop()
		if c.ctx.Err() != nil {
			return
		}
	}
}

// plan says what is due and when to look again. It keeps the history to what is wanted.
func (jn *joiner) plan(now time.Time) (due []job, next time.Time) {
	c, history := jn.cluster, jn.history
	pace := c.cfg.Pace
	next = now.Add(retryMost * pace)
	if c.stopped() {
		return nil, next
	}
	if !c.AwaitsFirstPeer() {
		c.problems.clear(problemOwnAddress)
	}
	wanted := map[string]bool{}
	consider := func(j job, firstWait time.Duration) {
		wanted[j.key] = true
		a := history[j.key]
		if a == nil {
			a = &attempt{next: now.Add(firstWait)}
			history[j.key] = a
		}
		if a.next.After(now) {
			next = earlier(next, a.next)
			return
		}
		due = append(due, j)
	}
	for _, t := range c.targets {
		j := job{key: "join/" + t.String(), target: t}
		if a := history[j.key]; a != nil && a.id != "" && (c.isPresent(a.id) || c.cfg.Asleep(a.id)) {
			wanted[j.key] = true
			c.problems.clear(j.key)
			if a.standing, a.fails = true, 0; a.looks == 0 {
				continue
			}
		} else if a != nil && a.standing { // lost since
			a.standing = false
			a.failed(now, lostFirst*pace, lostMost*pace, rand.Float64)
		}
		consider(j, 0)
	}
	started := len(history) > 0
	ids, places := c.memory.wanted()
	for _, id := range ids {
		if id == c.cfg.Self.ID || c.isPresent(id) || c.cfg.Asleep(id) {
			continue
		}
		firstWait := time.Duration(0) // at the start, where an earlier run saw it
		if _, seen := c.table.get(id); seen || started {
			firstWait = lostFirst * pace
		}
		consider(job{key: "lost/" + string(id), lost: id, place: places[id]}, firstWait)
	}
	if c.auto || c.cfg.Announce && jn.misses(wanted) {
		consider(job{key: Auto}, 0)
	}
	for key := range history {
		if !wanted[key] {
			delete(history, key)
		}
	}
	return due, next
}

// misses tells whether something that is wanted has not been found for a while. A new
// router may have given all nodes new addresses: then none is where others look for it.
func (jn *joiner) misses(wanted map[string]bool) bool {
	for key := range wanted {
		if key != Auto && jn.history[key].fails >= searchFrom {
			return true
		}
	}
	return false
}

func earlier(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}

func (c *Cluster) stopped() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.leaving || c.ctx.Err() != nil
}

func (c *Cluster) isPresent(id member.ID) bool {
	e, ok := c.table.get(id)
	return ok && e.present()
}

// tryAll does what is due, some at a time, and waits for all.
func (jn *joiner) tryAll(due []job) {
	var wg sync.WaitGroup
	slots := make(chan struct{}, roundsMost)
	for _, j := range due {
		slots <- struct{}{}
		a := jn.history[j.key]
		wg.Go(func() {
			defer func() { <-slots }()
			switch {
			case j.key == Auto:
				jn.tryAuto(a)
			case j.lost != "":
				jn.tryLost(j, a)
			default:
				jn.tryGiven(j, a)
			}
		})
	}
	wg.Wait()
}

// tryGiven joins through an address that was given. A name may stand for all nodes, as a
// headless service of Kubernetes does. So all its addresses are joined, and it is resolved again
// with backoff: nodes that start together would otherwise pair off into separate clusters.
func (jn *joiner) tryGiven(j job, a *attempt) {
	c := jn.cluster
	pace := c.cfg.Pace
	addrs, err := j.target.resolve(c.ctx, c.cfg.network.resolver())
	if err != nil && j.target.isName() {
		addrs = jn.findByName(c.ctx, j.target.Host)
	}
	ids, errs := jn.joinAll(addrs)
	if j.target.Port == apiPort && !anyAnswered(errs) { // gossip may also have been given that port
		for i, at := range addrs {
			addrs[i] = netip.AddrPortFrom(at.Addr(), DefaultPort)
		}
		ids, errs = jn.joinAll(addrs)
	}
	var other member.ID
	var refusal error
	for i, id := range ids {
		switch _, refused := errors.AsType[*joinError](errs[i]); {
		case refused:
			refusal = errs[i]
		case errs[i] != nil && j.target.isName():
			err = fmt.Errorf("at %s: %w", addrs[i], errs[i])
		case errs[i] != nil:
			err = errs[i]
		case id != c.cfg.Self.ID && (other == "" || id == a.id):
			other = id
		}
	}
	again := time.Now().Add(time.Duration(min(retryFirst<<min(a.looks, 16), askAgain)) * pace)
	switch {
	case c.ctx.Err() != nil:
	case other != "":
		if c.problems.clear(j.key) || a.id != other {
			c.log.Info("cluster: joined", "through", j.String(), "node", other.Short())
		}
		if len(addrs) > 1 {
			*a = attempt{id: other, next: again, looks: a.looks + 1}
		} else {
			*a = attempt{id: other, next: time.Now().Add(retryFirst * pace)}
		}
	case a.standing: // the node that it led to before is still there
		a.next, a.looks = again, a.looks+1
	case refusal != nil:
		jn.failedGiven(j, a, refusal)
	case slices.Contains(ids, c.cfg.Self.ID): // the same list of addresses is given to all nodes, often
		c.problems.clear(j.key)
		jn.metItself(j)
		if !j.target.isName() {
			again = time.Now().Add(askAgain * pace)
		}
		*a = attempt{next: again, looks: a.looks + 1}
	default:
		jn.failedGiven(j, a, cmp.Or(err, errors.New("the name has no address")))
	}
}

// problemOwnAddress is the key of the warning that --join leads only to this node.
const problemOwnAddress = "join itself"

// metItself warns if the node has no other way to find its first peer.
func (jn *joiner) metItself(j job) {
	c := jn.cluster
	if len(c.targets) > 1 || c.auto || len(c.memory.names()) > 0 {
		return
	}
	c.metNobody.Store(true)
	c.problems.keep(problemOwnAddress, fmt.Sprintf("waiting to join %s, which is this machine's own address: give --join that of another machine, or leave it out on the first one", j))
}

// anyAnswered reports whether a result of joinAll came from a node, even if it refused.
func anyAnswered(errs []error) bool {
	return slices.ContainsFunc(errs, func(err error) bool {
		_, refused := errors.AsType[*joinError](err)
		return err == nil || refused
	})
}

// joinAll joins at all addresses at once, and returns who is at each. It skips those of sleeping
// nodes and, of several addresses, those of known members.
func (jn *joiner) joinAll(addrs []netip.AddrPort) ([]member.ID, []error) {
	c := jn.cluster
	ids, errs := make([]member.ID, len(addrs)), make([]error, len(addrs))
	known := map[netip.AddrPort]member.ID{c.transport.known(): c.cfg.Self.ID}
	for _, e := range c.table.present() {
		known[e.gossip] = e.m.ID
	}
	var wg sync.WaitGroup
	for i, at := range addrs {
		if ids[i] = c.sleeperAt(at); ids[i] != "" {
			continue
		}
		if ids[i] = known[at]; ids[i] == "" || len(addrs) == 1 {
			wg.Go(func() { ids[i], errs[i] = c.joinAt(c.ctx, at) })
		}
	}
	wg.Wait()
	return ids, errs
}

func (jn *joiner) failedGiven(j job, a *attempt, err error) {
	c := jn.cluster
	pace := c.cfg.Pace
	refused, ok := errors.AsType[*joinError](err)
	if ok && (refused.code == codeWait || refused.code == codeBusy) {
		a.next = time.Now().Add(retryFirst * pace)
		c.problems.set(j.key, refused.text)
		return
	}
	most := retryMost * pace
	if len(c.table.present()) > 0 {
		most = askAgain * pace
	}
	a.failed(time.Now(), retryFirst*pace, most, rand.Float64)
	switch {
	case ok && refused.expected:
		c.problems.mention(j.key, refused.text)
	case ok:
		c.problems.keep(j.key, refused.text)
	case a.id != "" && len(c.table.present()) > 0:
		c.problems.clear(j.key) // the list of members says who is missing
	case jn.isBack():
		if c.problems.clear(j.key) || a.fails == 1 {
			c.log.Info("cluster: the address to join does not answer, but this node is back in its cluster", "address", j.String(), "error", err)
		}
	default:
		c.metNobody.Store(true)
		text := fmt.Sprintf("waiting to join %s: %v; retrying at least every %v", j, err, most)
		if c.AwaitsFirstPeer() {
			text = fmt.Sprintf("waiting to join %s: %v; %s, or `auto` to search this network", j, err, j.target.remedy())
		}
		c.problems.keep(j.key, text)
	}
}

// remedy is the advice for an address to join at which nobody answers.
func (t target) remedy() string {
	if t.isName() {
		return "start tandem there, or give --join that machine's IP address"
	}
	return "start tandem there, or give --join the right address"
}

// isBack reports whether a peer of the node's last run is present, perhaps at another address.
func (jn *joiner) isBack() bool {
	return slices.ContainsFunc(jn.earlier, func(id member.ID) bool { return id != jn.cluster.cfg.Self.ID && jn.cluster.isPresent(id) })
}

// tryLost looks for a node where it was last. Nobody asked for that, so only what is
// worth knowing is told: that something there refuses this node.
func (jn *joiner) tryLost(j job, a *attempt) {
	c := jn.cluster
	pace := c.cfg.Pace
	id, err := c.joinAt(c.ctx, j.place.addr)
	now := time.Now()
	switch refused, ok := errors.AsType[*joinError](err); {
	case err == nil && id == c.cfg.Self.ID: // this node has that address now
	case err == nil:
		c.problems.clear(j.key)
		c.log.Info("cluster: found again", "node", id.Short(), "address", j.place.addr.String())
		*a = attempt{next: now.Add(lostFirst * pace)}
		if id != j.lost { // its address has another owner now
			c.memory.left(j.lost)
		}
		return
	case ok && refused.code != codeWait && refused.code != codeBusy && !c.isPresent(j.lost):
		c.problems.set(j.key, refused.text)
	}
	most := lostMost * pace
	if a.fails >= lostSoon {
		most *= 2
	}
	a.failed(now, lostFirst*pace, most, rand.Float64)
	if now.Sub(a.failing) > lostFor {
		c.memory.left(j.lost)
	}
}

// tryAuto joins whom mDNS finds. While others are there it goes on, seldom: two halves
// of a cluster may have found each other apart. If nobody asked for that, because it only
// looks for those that are missing, strangers are left alone.
func (jn *joiner) tryAuto(a *attempt) {
	c := jn.cluster
	pace := c.cfg.Pace
	discover := c.cfg.discover
	if discover == nil {
		discover = jn.discover
	}
	found, strangers := discover(c.ctx)
	if c.auto {
		found = append(found, strangers...)
	}
	for _, text := range found {
		at, err := netip.ParseAddrPort(text)
		if err != nil || at == c.transport.known() || jn.knownAt(at) {
			continue
		}
		id, err := c.joinAt(c.ctx, at)
		switch refused, ok := errors.AsType[*joinError](err); {
		case err == nil && id != c.cfg.Self.ID:
			c.problems.clear("auto/" + at.Addr().String())
			c.log.Info("cluster: joined", "through", "mDNS", "address", at.String(), "node", id.Short())
		case ok && refused.expected:
			c.problems.mention("auto/"+at.Addr().String(), refused.text)
		case ok && refused.code != codeWait:
			c.problems.set("auto/"+at.Addr().String(), refused.text)
		}
	}
	if len(c.table.present()) > 0 {
		c.problems.clear(Auto)
		*a = attempt{next: time.Now().Add(askAgain * pace)}
		return
	}
	a.failed(time.Now(), retryFirst*pace, retryMost*pace, rand.Float64)
	if !c.auto || c.AwaitsCode() {
		c.problems.clear(Auto)
		return // what is missing is told where it was looked for
	}
	c.problems.keep(Auto, "waiting to find another node on this network by mDNS; if there is one, give its address with --join")
}

func (jn *joiner) knownAt(at netip.AddrPort) bool {
	return slices.ContainsFunc(jn.cluster.table.present(), func(e entry) bool { return e.gossip == at })
}

// conflict is an id that gossip knows at two addresses.
type conflict struct {
	id           member.ID
	known, other netip.AddrPort
}

// settleConflict asks at both addresses. Two processes with one id are both told; a node
// that was restarted elsewhere is taken once its old address is given up.
func (c *Cluster) settleConflict(ctx context.Context, x conflict) {
	key := "twice/" + string(x.id)
	_, a, errA := c.ask(ctx, x.known, kindCheck, codeOK, "")
	_, b, errB := c.ask(ctx, x.other, kindCheck, codeOK, "")
	if errA != nil || errB != nil || a.ID != x.id || b.ID != x.id || a.Process == b.Process {
		c.problems.clear(key)
		return
	}
	c.problems.set(key, fmt.Sprintf("%s and %s have the same node id; %s", who(a.Name, a.ID, x.known.String()), who(b.Name, b.ID, x.other.String()), copied))
	if x.id != c.cfg.Self.ID {
		_, _, _ = c.ask(ctx, x.known, kindCheck, codeDuplicate, x.other.String())
	}
	_, _, _ = c.ask(ctx, x.other, kindCheck, codeDuplicate, x.known.String())
}
