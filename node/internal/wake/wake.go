package wake

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"time"

	"tandem/cluster/member"
	"tandem/internal/story"
	"tandem/node/internal/contract"
	"tandem/node/internal/hostpower"
	"tandem/node/internal/reports"
	"tandem/node/internal/rpc"
	"tandem/xfer"
)

// Service asks a peer to wake a node by its own means. The call is only that node's id.
const Service = "wake"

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

func errNotWoken(node, what string) error {
	err := contract.Busy(http.StatusServiceUnavailable, wakePause, "node %s %s", node, what)
	err.Code = CodeNotWoken
	return err
}

// attempt is shared by all who wait for a node.
type attempt struct {
	node  string
	began time.Time
	done  chan struct{}
	err   error // set before done is closed
}

func (s *sleeper) end(err error) {
	s.attempt.err = err
	close(s.attempt.done)
	s.attempt = nil
}

func (ss *Sleepers) errTimeout(s *sleeper) error {
	state := "is asleep"
	if s.Presumed {
		state = "is asleep or switched off,"
	}
	return errNotWoken(s.Member.Name, fmt.Sprintf("%s and did not wake within %v; wake it by hand, and check wake-on-LAN with `tandem doctor` on it, or raise --wake-timeout", state, ss.Env.Config.WakeTimeout))
}

// Wake returns when those of the nodes that sleep have woken and reported. An attempt goes on after
// ctx has ended.
func (ss *Sleepers) Wake(ctx context.Context, ids ...member.ID) (failed error) {
	var attempts []*attempt
	for _, id := range ids {
		if a := ss.begin(id, true); a != nil {
			attempts = append(attempts, a)
		}
	}
	began := time.Now()
	for _, a := range attempts {
		waking := story.Delay{Machine: a.node, Kind: story.Waking, Text: "waking up", Began: began}
		contract.ProgressOf(ctx).Follow(func() contract.Progress { return contract.Progress{Phase: contract.PhaseWaking, Node: a.node} })
		select {
		case <-a.done:
			failed = cmp.Or(failed, a.err)
			waking.Failed = a.err != nil
			story.JournalOf(ctx).AddDelay(waking)
		case <-ctx.Done():
			story.JournalOf(ctx).AddDelay(waking)
			return context.Cause(ctx)
		}
	}
	return failed
}

// begin returns nil for a node that does not sleep. With relay, peers are asked to help.
func (ss *Sleepers) begin(id member.ID, relay bool) *attempt {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	s := ss.asleep[id]
	if s == nil {
		return nil
	}
	if s.attempt != nil {
		return s.attempt
	}
	a, announced := &attempt{node: s.Member.Name, began: time.Now(), done: make(chan struct{})}, s.Sleeper
	s.attempt = a
	if time.Since(s.failed) < wakePause {
		s.end(ss.errTimeout(s))
	} else {
		ss.Env.Go(func() { ss.run(announced, a, relay) })
	}
	return a
}

// run sends packets, or runs this node's command, until the attempt ends.
func (ss *Sleepers) run(s *reports.Sleeper, a *attempt, relay bool) {
	cfg, name := &ss.Env.Config, s.Member.Name
	ss.Env.Events.Emit(reports.MemberEvent(s.Member, reports.StateWaking))
	ctx, cancel := context.WithTimeout(ss.Env.Requests, cfg.WakeTimeout)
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
			ss.relay(ctx, s.Member.ID)
		}
		if cfg.WakePeer != nil {
			cfg.WakePeer(name)
		}
		for _, p := range packets {
			if err := p.Send(); err != nil && round == 0 {
				ss.Env.Log.Warn("cannot send a wake-on-LAN packet", "node", name, "to", p.To, "error", err)
			}
		}
		select {
		case <-due:
			ss.Env.Go(func() { ss.runCommand(name, command) })
		case <-tick.C:
		case <-ctx.Done():
			ss.fail(s.Member, a)
			return
		case <-a.done:
			return
		}
	}
}

func (ss *Sleepers) fail(m member.Member, a *attempt) {
	ss.mu.Lock()
	s := ss.asleep[m.ID]
	failed := s != nil && s.attempt == a
	if failed {
		s.failed = time.Now()
		s.end(ss.errTimeout(s))
	}
	ss.mu.Unlock()
	if failed && ss.Env.Requests.Err() == nil {
		ss.Env.Log.Warn(a.err.Error())
		ss.Env.Events.Emit(reports.MemberEvent(m, reports.StateSleeping))
	}
}

func (ss *Sleepers) runCommand(node, command string) {
	ctx, cancel := context.WithTimeout(ss.Env.Requests, ss.Env.Config.WakeTimeout)
	defer cancel()
	if err := hostpower.Run(ctx, command, ss.Env.Config.CommandEnvironment()); err != nil {
		ss.Env.Log.Warn("--wake-command failed", "node", node, "error", err)
	}
}

// CanWake reports whether this node has the means to wake another one.
func (ss *Sleepers) CanWake(name string, nics []hostpower.NIC) bool {
	cfg := &ss.Env.Config
	return cfg.WakePeer != nil || cfg.WakeCommand(name) != "" || len(hostpower.Packets(hostpower.LocalNICs(), nics)) > 0
}

func (ss *Sleepers) relay(ctx context.Context, sleeper member.ID) {
	for _, id := range ss.Relays() {
		ss.Env.Go(func() {
			if err := rpc.Call(ctx, ss.Mesh.Link, id, Service, sleeper, new(bool), rpc.ResponseMax); err != nil {
				ss.Env.Log.Debug("a peer was not asked to wake a node", "peer", id.Short(), "error", err)
			}
		})
	}
}

// Serve is the peer's side of Service.
func (ss *Sleepers) Serve(_ context.Context, s *xfer.Stream) error {
	var id member.ID
	if err := rpc.ReadJSON(s, rpc.ResponseMax, &id); err != nil {
		return err
	}
	return rpc.WriteJSON(s, ss.begin(id, false) != nil)
}
