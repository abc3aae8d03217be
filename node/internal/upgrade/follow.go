package upgrade

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/internal/platform"
	"tandem/internal/program"
	"tandem/node/engine/install"
	"tandem/node/internal/rpc"
	"tandem/xfer"
)

const (
	// noticeTime is how long peers take to learn that this node drains, and clients that they should
	// close their connections.
	noticeTime = 2 * time.Second
	// drainTime is how long this node's engines may finish their requests while it still takes clients.
	drainTime = time.Minute
	// loadTime bounds the start of a program on trial, and healthTime the rest of its check.
	loadTime   = 10 * time.Minute
	healthTime = time.Minute
	// rejoinTime is how long waiting clients are held back after the restart.
	rejoinTime = 30 * time.Second
)

func (m *Manager) serveOffer(_ context.Context, stream *xfer.Stream) error {
	if err := stream.SetDeadline(time.Now().Add(callTime)); err != nil {
		return err
	}
	var signed program.Signed
	if err := rpc.ReadJSON(stream, messageBytesMax, &signed); err != nil {
		return err
	}
	return rpc.WriteJSON(stream, m.consider(stream.Peer(), signed))
}

// consider answers an offer, and begins the upgrade if nothing speaks against it.
func (m *Manager) consider(leader member.ID, signed program.Signed) answer {
	order, key, err := signed.Open()
	if err != nil {
		return answer{Skipped, err.Error(), m.version()}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	state, detail := m.judgeLocked(order, key)
	if state == "" {
		state = Upgrading
		m.mu.following = order.Issued
		m.env.Go(func() { m.follow(leader, order) })
	}
	return answer{state, detail, m.version()}
}

// judgeLocked returns "" for an order that this node should begin.
func (m *Manager) judgeLocked(order program.Order, key string) (_ State, detail string) {
	running, last := m.env.Config.Program, m.store.Attempt()
	tried := last.Issued.Equal(order.Issued)
	switch starting := !m.hasStarted() || m.start() == program.ForTrial; {
	case m.mu.following.Equal(order.Issued), tried && starting:
		return Upgrading, ""
	case m.version() == order.Version:
		return Done, ""
	case tried && last.Error != "":
		return Failed, fmt.Sprintf("%s. It runs %s again", last.Error, m.version())
	case m.mu.skipped.Equal(order.Issued):
		return Skipped, m.mu.why
	case program.IsOlder(order.Version, m.version()):
		return Skipped, "it runs the newer release " + m.version()
	case running == nil:
		return Skipped, "its node is part of another program"
	case running.Manual(order.Version) != "":
		return Manual, running.Manual(order.Version)
	case !m.store.Allows(key):
		return NotAllowed, ""
	case !order.Issued.After(last.Issued):
		return Skipped, "it has followed an order of " + last.Issued.Format(time.RFC3339) + ", which is not older than this one"
	case starting || !m.mu.following.IsZero() || m.env.Stopping.Err() != nil:
		return Waiting, "it is starting or stopping"
	case m.runner.Pool.Suspended() != nil: // a restart would end the pause
		return Waiting, "it is paused"
	}
	return "", ""
}

// follow gets the program while the node serves, drains, and ends the node.
func (m *Manager) follow(leader member.ID, order program.Order) {
	ctx := m.env.Stopping
	m.env.Log.Info("upgrading", "from", m.version(), "to", order.Version, "ordered_on", m.fleet.Name(leader))
	build, err := m.prepare(ctx, leader, order)
	if err == nil {
		err = m.store.SaveAttempt(program.Attempt{Issued: order.Issued, Version: order.Version, Build: build,
			Ready: m.runner.Readiness.Ready() == nil, Peers: m.peers(), Error: program.Interrupted})
	}
	if err != nil {
		m.giveUp(leader, order, err)
		return
	}
	m.mu.Lock()
	m.mu.leaving = true
	m.mu.Unlock()
	if err := m.mesh.SetDraining("upgrade", true); err != nil {
		m.env.Log.Info("cannot notify the other nodes of this upgrade", "error", err)
	}
	began := time.Now()
	await(ctx, drainTime, poll, func() bool { return time.Since(began) >= noticeTime && m.enginesAreIdle() })
	m.ended <- program.ErrRestart
}

func (m *Manager) giveUp(leader member.ID, order program.Order, why error) {
	m.env.Log.Warn("cannot upgrade; the node was not restarted", "to", order.Version, "error", why)
	if leader != member.ID(m.env.ID) {
		m.store.Discard(order.Builds...)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.following = time.Time{}
	m.mu.skipped = order.Issued
	m.mu.why = why.Error()
}

// Leaving reports whether the node drains for an upgrade.
func (m *Manager) Leaving() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mu.leaving
}

func (m *Manager) enginesAreIdle() bool {
	for _, loaded := range m.runner.Pool.Loaded() {
		if loaded.Stats.Running+loaded.Stats.Queued > 0 {
			return false
		}
	}
	return true
}

// prepare returns the first build that runs on this machine.
func (m *Manager) prepare(ctx context.Context, leader member.ID, order program.Order) (program.Build, error) {
	m.env.Running.Add(1) // keeps the machine awake
	defer m.env.Running.Add(-1)
	backend := ""
	if m.env.Config.Engine == "auto" {
		backend = install.Backend(install.Current(m.env.Config.DataDir))
	}
	err := fmt.Errorf("the order has no program for %s", platform.Name)
	for _, b := range order.Builds {
		if b.Platform != platform.Name {
			continue
		}
		if err := m.fetch(ctx, leader, b); err != nil {
			return b, fmt.Errorf("cannot get the program: %w", err)
		}
		if err = m.env.Config.Program.Prepare(ctx, m.store.Path(b.SHA256), order.Version, backend); err == nil {
			return b, nil
		}
		err = fmt.Errorf("the program cannot be used there: %w", err)
		if leader != member.ID(m.env.ID) {
			m.store.Discard(b)
		}
	}
	return program.Build{}, err
}

func (m *Manager) fetch(ctx context.Context, leader member.ID, b program.Build) error {
	if m.store.Has(b) {
		return nil
	}
	if leader == member.ID(m.env.ID) {
		return errors.New("its copy in the data directory is missing or damaged")
	}
	ctx, cancel := context.WithTimeout(ctx, transferTime)
	defer cancel()
	stream, err := m.mesh.Link.OpenBound(ctx, leader, serviceProgram)
	if err != nil {
		return err
	}
	defer stream.Close()
	if err := rpc.WriteJSON(stream, b); err != nil {
		return err
	}
	return m.store.Add(b, func(w io.Writer) error {
		_, err := io.CopyN(w, stream, b.Size)
		return err
	})
}

// checkHealth is the trial: the node must get as far as the old program was.
func (m *Manager) checkHealth() error {
	ctx, before := m.env.Stopping, m.store.Attempt()
	if !await(ctx, loadTime, poll, m.hasStarted) {
		return errors.New("it did not finish its start")
	}
	if before.Peers > 0 && !await(ctx, healthTime, poll, func() bool { return m.peers() > 0 }) {
		return errors.New("it did not rejoin the cluster")
	}
	if before.Ready && !await(ctx, healthTime, poll, func() bool { return m.runner.Readiness.Ready() == nil }) {
		return fmt.Errorf("it did not become ready: %w", m.runner.Readiness.Ready())
	}
	return nil
}

// AwaitClients returns when the node should take its clients. After an upgrade they wait in the
// port's queue, and would be refused before the node knows its peers' models.
func (m *Manager) AwaitClients() {
	if m.start() == program.AfterTrial {
		peers := m.store.Attempt().Peers
		await(m.env.Stopping, rejoinTime, poll, func() bool { return m.hasStarted() && m.peers() >= peers })
	}
}

// logOutcome also deletes the copy of the program, unless other nodes may still need it.
func (m *Manager) logOutcome() {
	last := m.store.Attempt()
	if m.version() == last.Version {
		m.env.Log.Info("upgraded", "version", last.Version)
	} else {
		m.env.Log.Warn("the new program was not healthy, so this node runs the old one again", "tried", last.Version, "error", last.Error)
	}
	if !slices.Contains(m.offered(), last.Build) {
		m.store.Discard(last.Build)
	}
}
