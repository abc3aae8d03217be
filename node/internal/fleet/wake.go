package fleet

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/node/internal/contract"
	"tandem/node/internal/hostpower"
	"tandem/node/internal/proc"
	"tandem/node/internal/rpc"
	"tandem/node/internal/runner"
	"tandem/scheduler"
	"tandem/xfer"
)

// ServiceWake asks a peer to wake a node by its own means. The call is only that node's id.
const ServiceWake = "wake"

// CodeNotWoken is the error code for a node that did not wake.
const CodeNotWoken = "node_asleep"

const (
	wakeMsDefault = 15_000
	// A packet is lost if it arrives while the machine is still going down, so it is repeated.
	packetInterval = 500 * time.Millisecond
	// relayEvery is after how many packets the peers are asked again. One may have woken since.
	relayEvery = 10
	// A command may cut the power, so it runs once, and only when the machine has had commandDelay
	// to go down.
	commandDelay = 10 * time.Second
	// After a failed wake, requests that need the node fail at once for wakePause, and placement
	// prefers others for wakeAvoid.
	wakePause, wakeAvoid = 30 * time.Second, 10 * time.Minute
	// sleepRetries bounds how often something is repeated because nodes fell asleep during it.
	sleepRetries = 3
)

// wakeAttempt is shared by all who wait for a node.
type wakeAttempt struct {
	began time.Time
	done  chan struct{}
	err   error // set before done is closed
}

func errNotWoken(node, what string) error {
	err := contract.Busy(http.StatusServiceUnavailable, wakePause, "node %s %s", node, what)
	err.Code = CodeNotWoken
	return err
}

func (fl *Fleet) errWakeTimeout(node string) error {
	return errNotWoken(node, fmt.Sprintf("is asleep and did not wake within %v; wake it by hand, and check wake-on-LAN with `tandem doctor` on it, or raise --wake-timeout", fl.env.Config.WakeTimeout))
}

func (fl *Fleet) wakeMsLocked(id member.ID) float64 {
	return cmp.Or(max(0, fl.mu.catalog.Sleep[id].WakeMs), wakeMsDefault)
}

// asleepLocked completes the scheduler's view of a node that sleeps.
func (fl *Fleet) asleepLocked(v *view, node *scheduler.Node, now time.Time) {
	node.WakeMs = fl.wakeMsLocked(node.ID)
	if !v.wakeFailed.IsZero() {
		node.Mark = scheduler.Mark{Kind: scheduler.Refused, Age: now.Sub(v.wakeFailed), Term: wakeAvoid}
	}
	v.loaded = now // nothing changes while it sleeps
}

// Wake returns when those of the nodes that sleep have woken and reported.
func (fl *Fleet) Wake(ctx context.Context, ids ...member.ID) (failed error) {
	attempts := make([]*wakeAttempt, len(ids))
	for i, id := range ids {
		attempts[i] = fl.beginWake(id, true)
	}
	for i, a := range attempts {
		if a == nil {
			continue
		}
		progress, watch := contract.Progress{Phase: contract.PhaseWaking, Node: fl.Name(ids[i])}, contract.ProgressOf(ctx)
		watch.Follow(func() contract.Progress { return progress })
		select {
		case <-a.done:
			failed = cmp.Or(failed, a.err)
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return failed
}

// beginWake returns nil for a node that does not sleep. With relay, peers are asked to help.
func (fl *Fleet) beginWake(id member.ID, relay bool) *wakeAttempt {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	s, v := fl.sleeperLocked(id), fl.mu.views[id]
	if s == nil {
		return nil
	}
	if v.waking != nil {
		return v.waking
	}
	a := &wakeAttempt{began: time.Now(), done: make(chan struct{})}
	if v.waking = a; time.Since(v.wakeFailed) < wakePause {
		v.endWake(fl.errWakeTimeout(s.Member.Name))
	} else {
		fl.env.Go(func() { fl.runWake(v, s, a, relay) })
	}
	return a
}

func (v *view) endWake(err error) {
	if a := v.waking; a != nil {
		v.waking, a.err = nil, err
		close(a.done)
	}
}

// measureWake is the wake time of a node that has just reported, averaged with the earlier ones.
func (v *view) measureWake(r sleepRecord) float64 {
	before, now := cmp.Or(r.Asleep.Load.Power, &Power{}), cmp.Or(v.load.Power, &Power{})
	if v.waking == nil || now.SleptSeconds == before.SleptSeconds && v.heard.Started.Equal(r.Epoch.Started) {
		return r.WakeMs // somebody else woke it, or it never slept
	}
	ms := proc.Milliseconds(time.Since(v.waking.began))
	return (ms + cmp.Or(r.WakeMs, ms)) / 2
}

// runWake sends packets, or runs this node's command, until the attempt ends.
func (fl *Fleet) runWake(v *view, s *Sleeper, a *wakeAttempt, relay bool) {
	cfg, name := &fl.env.Config, s.Member.Name
	fl.env.Events.Emit(memberEvent(s.Member, StateWaking))
	ctx, cancel := context.WithTimeout(fl.env.Requests, cfg.WakeTimeout)
	defer cancel()
	var packets []hostpower.Packet
	var due <-chan time.Time
	command := cfg.WakeCommand(name)
	if command != "" {
		due = time.After(min(commandDelay, commandDelay-time.Since(s.Member.Since)))
	} else if len(s.NICs) > 0 {
		packets = hostpower.Packets(hostpower.LocalNICs(), s.NICs)
	}
	tick := time.NewTicker(packetInterval)
	defer tick.Stop()
	for round := 0; ; round++ {
		if relay && round%relayEvery == 0 {
			fl.relayWake(ctx, s.Member.ID)
		}
		if cfg.WakePeer != nil {
			cfg.WakePeer(name)
		}
		for _, p := range packets {
			if err := p.Send(); err != nil && round == 0 {
				fl.env.Log.Warn("cannot send a wake-on-LAN packet", "node", name, "to", p.To, "error", err)
			}
		}
		select {
		case <-due:
			fl.env.Go(func() { fl.runWakeCommand(name, command) })
		case <-tick.C:
		case <-ctx.Done():
			fl.failWake(v, s, a)
			return
		case <-a.done:
			return
		}
	}
}

func (fl *Fleet) failWake(v *view, s *Sleeper, a *wakeAttempt) {
	fl.mu.Lock()
	failed := v.waking == a
	if failed {
		v.wakeFailed = time.Now()
		v.endWake(fl.errWakeTimeout(s.Member.Name))
	}
	fl.mu.Unlock()
	if failed && fl.env.Requests.Err() == nil {
		fl.env.Log.Warn(a.err.Error())
		fl.env.Events.Emit(memberEvent(s.Member, StateSleeping))
	}
}

func (fl *Fleet) runWakeCommand(node, command string) {
	ctx, cancel := context.WithTimeout(fl.env.Requests, fl.env.Config.WakeTimeout)
	defer cancel()
	if err := hostpower.Run(ctx, command, fl.env.Config.CommandEnvironment()); err != nil {
		fl.env.Log.Warn("--wake-command failed", "node", node, "error", err)
	}
}

// CanWake reports whether this node has the means to wake another one.
func (fl *Fleet) CanWake(name string, nics []hostpower.NIC) bool {
	return fl.env.Config.WakePeer != nil || fl.env.Config.WakeCommand(name) != "" || len(hostpower.Packets(hostpower.LocalNICs(), nics)) > 0
}

// Wakers are the peers that are awake and take announcements of sleep.
func (fl *Fleet) Wakers() (ids []member.ID) {
	for id, p := range fl.Connected() {
		if id != member.ID(fl.env.ID) && slices.Contains(p.Load.Capabilities, CapSleep) {
			ids = append(ids, id)
		}
	}
	return ids
}

func (fl *Fleet) relayWake(ctx context.Context, sleeper member.ID) {
	for _, id := range fl.Wakers() {
		fl.env.Go(func() {
			s, err := fl.mesh.Link.OpenBound(ctx, id, ServiceWake)
			if err == nil {
				defer s.Close()
				if err = rpc.WriteJSON(s, sleeper); err == nil {
					err = rpc.ReadJSON(s, rpc.ResponseMax, new(bool))
				}
			}
			if err != nil {
				fl.env.Log.Debug("a peer was not asked to wake a node", "peer", fl.Name(id), "error", err)
			}
		})
	}
}

// ServeWake is the peer's side of ServiceWake.
func (fl *Fleet) ServeWake(_ context.Context, s *xfer.Stream) error {
	var id member.ID
	if err := rpc.ReadJSON(s, rpc.ResponseMax, &id); err != nil {
		return err
	}
	return rpc.WriteJSON(s, fl.beginWake(id, false) != nil)
}

// WakeProblems names the nodes that did not wake.
func (fl *Fleet) WakeProblems() (problems []string) {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	for _, id := range fl.sleepersLocked(func(*Sleeper) bool { return true }) {
		if v := fl.mu.views[id]; !v.wakeFailed.IsZero() {
			problems = append(problems, fl.errWakeTimeout(v.member.Name).Error())
		}
	}
	return problems
}

// DespiteSleep repeats something that failed while a node was falling asleep. The next attempt
// knows of that, and wakes the node or goes elsewhere.
func (fl *Fleet) DespiteSleep(ctx context.Context, attempt func() error) error {
	sleeps := func() uint64 {
		fl.mu.Lock()
		defer fl.mu.Unlock()
		return fl.mu.sleeps
	}
	for retries := sleepRetries; ; retries-- {
		before := sleeps()
		if err := attempt(); err == nil || retries == 0 || ctx.Err() != nil || sleeps() == before {
			return err
		}
	}
}

// WakeHolder wakes a node that has a model, unless one is awake.
func (fl *Fleet) WakeHolder(ctx context.Context, m runner.Target) (err error) {
	for _, id := range fl.SleepingHolders(m) {
		if len(fl.Holders(m)) > 0 {
			return nil
		}
		if err = fl.Wake(ctx, id); err == nil || ctx.Err() != nil {
			break
		}
	}
	return err
}

// SleepingStages are the sleeping nodes that the pipeline of a model needs: the stages of its last
// plan, and a head if no other node has the file. There are none while the model is loaded.
func (fl *Fleet) SleepingStages(m runner.Target) []member.ID {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	holders := fl.sleepersLocked(func(s *Sleeper) bool { return s.has(m) })
	stages := fl.sleepersLocked(func(s *Sleeper) bool { return slices.Contains(s.Stages, m.Digest) })
	if len(holders)+len(stages) == 0 || m.Digest == "" {
		return nil
	}
	hasHead, whole := m.Local, false
	for id, v := range fl.mu.views {
		l := v.model(m, false)
		if l == nil || !v.member.Available() {
			continue
		}
		if l.Loaded && v.member.Serves() && !fl.lostStageLocked(v, m.Digest) {
			return nil
		}
		hasHead = hasHead || v.member.Serves() || slices.Contains(stages, id)
		whole = whole || !v.splits(m.Digest)
	}
	if hasHead || whole && len(stages) == 0 || len(holders) == 0 { // placement wakes a node that serves it whole
		return stages
	}
	return append(stages, holders[0])
}

// lostStageLocked reports whether a head's report predates the sleep of one of its stages.
func (fl *Fleet) lostStageLocked(head *view, digest string) bool {
	p := cmp.Or(head.load.Stages, &StageReport{}).Heads[digest]
	return p != nil && slices.ContainsFunc(p.Stages, func(s contract.Stage) bool { return fl.sleeperLocked(member.ID(s.NodeID)) != nil })
}

func (v *view) splits(digest string) bool {
	return v.load.Stages != nil && slices.Contains(v.load.Stages.Splits, digest)
}

// IsSplit reports whether a model runs as a pipeline, or did before some of its stages fell asleep.
func (fl *Fleet) IsSplit(digest string) bool {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	for id, v := range fl.mu.views {
		if s := fl.sleeperLocked(id); v.splits(digest) || s != nil && slices.Contains(s.Stages, digest) {
			return true
		}
	}
	return false
}

// SleepingSpares are the sleeping nodes that could run a stage of any pipeline.
func (fl *Fleet) SleepingSpares() []member.ID {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	return fl.sleepersLocked(func(s *Sleeper) bool { return s.Load.Stages != nil })
}
