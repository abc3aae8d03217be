package sleep

import (
	"context"
	"encoding/json"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"tandem/cluster/member"
	"tandem/kvstore/block"
	"tandem/kvstore/prefix"
	"tandem/node/internal/catalog"
	"tandem/node/internal/fleet"
	"tandem/node/internal/hostpower"
	"tandem/node/internal/reports"
	"tandem/node/internal/rpc"
	"tandem/node/models"
	"tandem/xfer"
)

// Service takes a call, then a message with the concatenated ids of the caller's blocks on disk. The
// response is whether this node can wake the caller.
const Service = "sleep"

const (
	prepareTime  = time.Minute // for a peer to fetch the headers of all models
	announceTime = 10 * time.Second
	blocksMax    = fleet.SleeperBlocksMax * len(block.ID{})
)

// call announces a sleep. With Prepare it only asks the peer to fetch what it needs in order to
// place requests for the caller's models.
type call struct {
	Prepare bool            `json:"prepare,omitempty"`
	Sleeper reports.Sleeper `json:"sleeper"`
}

// describe completes an announcement, and returns the ids of the blocks on disk.
func (m *Manager) describe(ctx context.Context, s *reports.Sleeper) (blocks []byte, err error) {
	m.ReportChanged()
	report, err := m.Report()
	if err != nil {
		return nil, err
	}
	list, err := m.Store.List(ctx)
	if err = errors.Join(err, json.Unmarshal(report.Cards, &s.Cards), json.Unmarshal(report.Load, &s.Load)); err != nil {
		return nil, err
	}
	s.Definitions = definitions(list)
	if m.Cache == nil {
		return nil, nil
	}
	held, _, err := m.Cache.Store.Held(ctx)
	for _, b := range held { // RAM also has prompts that must leave no trace on any disk
		if b.Tier == prefix.Disk && len(blocks) < blocksMax {
			blocks = append(blocks, b.ID[:]...)
		}
	}
	return blocks, err
}

// tell calls all peers that are awake, and fails unless one of them can wake this node.
func (m *Manager) tell(ctx context.Context, c call, blocks []byte) error {
	limit := announceTime
	if c.Prepare {
		limit += prepareTime
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var calls sync.WaitGroup
	var wakeable atomic.Bool
	for _, id := range m.Fleet.Wakers() {
		calls.Go(func() {
			if canWake, err := m.tellPeer(ctx, id, c, blocks); err != nil {
				m.Env.Log.Info("a peer did not take the announcement of sleep", "node", m.Fleet.Name(id), "error", err)
			} else if canWake {
				wakeable.Store(true)
			}
		})
	}
	if calls.Wait(); !wakeable.Load() {
		return errNoWaker
	}
	return nil
}

func (m *Manager) tellPeer(ctx context.Context, id member.ID, c call, blocks []byte) (canWake bool, err error) {
	s, err := m.Mesh.Link.OpenBound(ctx, id, Service)
	if err != nil {
		return false, err
	}
	defer s.Close()
	if err := errors.Join(rpc.WriteJSON(s, c), xfer.WriteMessage(s, blocks)); err != nil {
		return false, err
	}
	err = rpc.ReadJSON(s, rpc.ResponseMax, &canWake)
	return canWake, err
}

// Serve is the peer's side of Service.
func (m *Manager) Serve(ctx context.Context, s *xfer.Stream) error {
	var c call
	if err := rpc.ReadJSON(s, fleet.SleeperBytesMax, &c); err != nil {
		return err
	}
	blocks, err := xfer.ReadMessage(s, blocksMax)
	if err != nil {
		return err
	}
	c.Sleeper.Member.ID = s.Peer()
	canWake := m.Fleet.Sleepers.CanWake(c.Sleeper.Member.Name, c.Sleeper.NICs)
	if c.Prepare {
		ctx, cancel := context.WithTimeout(ctx, prepareTime)
		defer cancel()
		m.Library.Copier.FetchHeadersOf(ctx, s.Peer())
	} else {
		m.Fleet.Power.NoteSleep(&c.Sleeper, blocks)
	}
	return rpc.WriteJSON(s, canWake && !m.falling.Load() && m.Env.Stopping.Err() == nil)
}

func definitions(list []models.Model) map[string]models.Definition {
	all := map[string]models.Definition{}
	for _, model := range list {
		all[catalog.BareName(model.Name)] = model.Definition()
	}
	return all
}

// WakeData is what peers need to wake this node and to place requests on it, however it falls
// asleep; nil if it never sleeps.
func (m *Manager) WakeData(list []models.Model) *reports.Sleeper {
	if m.Env.Config.SleepAfter <= 0 || !m.Mesh.IsOpen() {
		return nil
	}
	return &reports.Sleeper{NICs: hostpower.WakeNICs(hostpower.LocalNICs(), m.Mesh.Gossip.Addr().Addr()), Stages: m.Pipelines.OwnStages(),
		Definitions: definitions(list), Upstreams: m.Fleet.OwnUpstreams()}
}
