package usage

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/internal/gain"
	"tandem/node/internal/fleet"
	"tandem/node/internal/reports"
	"tandem/node/internal/rpc"
	"tandem/node/internal/telemetry"
	"tandem/scheduler"
	"tandem/xfer"
)

const (
	serviceJobs = "jobs" // a node's recent requests, for the replays of its peers
	// jobsTimeout fits into askTimeout: a peer may replay before it sends its history.
	jobsTimeout  = time.Second
	jobsBytesMax = 2 << 20
	// revisionTime is how long a job's effects are revised, because jobs that overlap it end later.
	revisionTime = 5 * time.Minute

	// A gain counts from gainMin seconds, and from gainNoise of the time of the machine's own requests.
	gainMin, gainNoise = 1.0, 0.1
)

// Gain is what would have happened without the node of a row.
type Gain struct {
	Seconds float64 `json:"seconds,omitempty"` // of further waiting, over all requests
	Failed  int64   `json:"failed_requests,omitempty"`
	// BasisSeconds is the time of the requests that it served, beside which a small gain is noise.
	BasisSeconds float64 `json:"basis_seconds,omitempty"`
}

func (g *Gain) add(o Gain, sign int64) {
	g.Seconds += float64(sign) * o.Seconds
	g.Failed += sign * o.Failed
	g.BasisSeconds += float64(sign) * o.BasisSeconds
}

// waitSaved is a node's gain in seconds, with the prefills that it did for others.
func (t Totals) waitSaved() float64 {
	if seconds := t.Gain.Seconds + t.Saved.RemoteSeconds + t.Saved.SharedSeconds; seconds >= max(gainMin, gainNoise*t.Gain.BasisSeconds) {
		return seconds
	}
	return 0
}

func (s *Store) peers() []fleet.Peer {
	if !s.mesh.IsOpen() {
		return nil
	}
	peers := slices.Collect(maps.Values(s.fleet.Snapshot()))
	return slices.DeleteFunc(peers, func(p fleet.Peer) bool { return p.Member.Name == "" || s.fleet.Catalog.Forgotten(p.Member.ID) })
}

// recordJob keeps a request for the next replay, and returns the rows of gains that need none.
func (s *Store) recordJob(r *telemetry.RequestTimeline, now time.Time) (rows []Row) {
	peers := s.peers()
	if len(peers) < 2 {
		return nil
	}
	for name, g := range splitGains(r, peers) {
		rows = append(rows, Row{minuteOf(now, name), Totals{Gain: g}})
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.rememberMachinesLocked(peers)
	if j := jobOf(r, usable(peers)); j != nil {
		j.link(s.mu.jobs, r.Blocks)
		s.mu.jobs = forgetOld(append(s.mu.jobs, j), now)
	}
	return rows
}

// slotSeconds is the part of a request's cache savings that a server with one slot would have had.
func (s *Store) slotSeconds(r *telemetry.RequestTimeline) float64 {
	if r.CompletionTokens == 0 {
		return 0
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	share := s.mu.slots[r.Model].share(r)
	s.mu.slots[r.Model] = slot{r.Blocks, r.PromptTokens + r.CompletionTokens}
	return share * (r.Saved.CacheSeconds + r.Saved.PeerSeconds)
}

// rememberMachinesLocked keeps each machine's last report, which it no longer has once it is away.
func (s *Store) rememberMachinesLocked(peers []fleet.Peer) {
	known := s.mu.machines
	s.mu.machines = map[string]fleet.Peer{}
	for _, p := range peers {
		if last, ok := known[p.Member.Name]; ok && len(p.Load.Models) == 0 {
			p = last
		}
		s.mu.machines[p.Member.Name] = p
	}
}

func (s *Store) serveJobs(_ context.Context, stream *xfer.Stream) error {
	if err := stream.SetDeadline(time.Now().Add(askTimeout)); err != nil {
		return err
	}
	if err := rpc.ReadJSON(stream, 64, new(any)); err != nil {
		return err
	}
	s.mu.Lock()
	s.mu.jobs = forgetOld(s.mu.jobs, time.Now())
	jobs := forReplay(s.mu.jobs, time.Now())
	s.mu.Unlock()
	return rpc.WriteJSON(stream, jobs)
}

// settle replays the cluster's recent requests, and brings the gains of this node's own up to date.
// Each node does so for the requests that it received, so the histories still add up.
func (s *Store) settle(ctx context.Context) {
	open := func(j *job) bool { return j.credited == nil || time.Since(j.ended()) < revisionTime }
	s.mu.Lock()
	due := slices.ContainsFunc(s.mu.jobs, open)
	s.mu.Unlock()
	if !due {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, jobsTimeout)
	defer cancel()
	now := time.Now()
	replies := askPeers(ctx, s, func(ctx context.Context, peer member.ID, jobs *[]gain.Job) error {
		return rpc.Call(ctx, s.mesh.Link, peer, serviceJobs, nil, jobs, jobsBytesMax)
	})
	peers := s.peers()
	s.mu.Lock()
	s.rememberMachinesLocked(peers)
	own, machines := slices.Clone(s.mu.jobs), s.mu.machines
	jobs := forReplay(own, now)
	s.mu.Unlock()
	for _, r := range replies {
		jobs = appendJobs(jobs, r.value)
	}
	began := time.Now()
	effects := gain.Without(jobs, machinesFor(jobs, machines))
	var rows []Row
	s.mu.Lock()
	s.mu.nextReplay = began.Add(100 * time.Since(began))
	for i, j := range own {
		if open(j) {
			rows = append(rows, j.credit(effects, i)...)
		}
	}
	s.mu.Unlock()
	if len(rows) > 0 {
		s.add(rows, nil)
	}
}

// settleForReport is settle, unless that would take more than a hundredth of a core. The Cluster page
// asks for a report every few seconds.
func (s *Store) settleForReport(ctx context.Context) {
	s.mu.Lock()
	due := !time.Now().Before(s.mu.nextReplay)
	s.mu.Unlock()
	if due {
		s.settle(ctx)
	}
}

// appendJobs adds the plausible jobs of a peer.
func appendJobs(jobs, more []gain.Job) []gain.Job {
	const secondsMax = 1e6
	more = more[:min(len(more), jobsMax)]
	for _, j := range more {
		times := []float64{math.Abs(j.Arrival), j.Seconds, j.Load, j.Prefill, j.Decode, j.Overhead}
		if slices.Min(times) < 0 || slices.Max(times) > secondsMax || min(j.Prompt, j.Cached, j.Output) < 0 || max(j.Prompt, j.Cached, j.Output) > math.MaxInt32 {
			return jobs
		}
	}
	offset := len(jobs)
	for _, j := range more {
		if j.Follows > 0 {
			j.Follows += offset
		}
		jobs = append(jobs, j)
	}
	return jobs
}

// credit returns the rows that bring the history from a job's earlier effects to these.
func (j *job) credit(effects map[string][]gain.Effect, index int) (rows []Row) {
	const negligible = 0.001 // seconds
	if j.credited == nil {
		j.credited = map[string]Gain{}
	}
	for machine, all := range effects {
		now := Gain{Seconds: all[index].Seconds, BasisSeconds: all[index].Basis}
		if all[index].Failed {
			now.Failed = 1
		}
		change := now
		change.add(j.credited[machine], -1)
		if change.Failed != 0 || math.Abs(change.Seconds)+math.Abs(change.BasisSeconds) > negligible {
			j.credited[machine] = now
			rows = append(rows, Row{minuteOf(j.ended(), machine), Totals{Gain: change}})
		}
	}
	return rows
}

func memoryOf(p fleet.Peer) int64 {
	if p.Load.Memory == nil {
		return 0
	}
	return p.Load.Memory.HostBytes + p.Load.Memory.GPUBytes
}

// machinesFor describes the machines for the models of some jobs. One that lacks a model could have
// pulled it, if it has the memory.
func machinesFor(jobs []gain.Job, peers map[string]fleet.Peer) (all []gain.Machine) {
	holders := map[string]*reports.ModelLoad{} // by model; nil if it is gone
	for _, j := range jobs {
		holders[j.Model] = cmp.Or(holders[j.Model], machine{Peer: peers[j.Machine]}.model(j.Model))
	}
	for name, p := range peers {
		m := gain.Machine{Name: name, Memory: memoryOf(p), Models: map[string]gain.Speed{}}
		if p.Load.Placing != nil {
			m.MaxModels = p.Load.Placing.MaxModels
		}
		for model, holder := range holders {
			i := slices.IndexFunc(p.Load.Models, func(l reports.ModelLoad) bool {
				return l.Name == model || holder != nil && l.Key() == holder.Key()
			})
			switch {
			case i >= 0 && (p.Load.Models[i].Ready || p.Load.Models[i].Loaded):
				m.Models[model] = speedOf(&p.Load.Models[i], p.Load.Memory)
			case i < 0 && (holder == nil || bytesOf(holder) <= m.Memory):
				guess := guessSpeed(p, holder)
				guess.Absent = true
				m.Models[model] = guess
			}
		}
		all = append(all, m)
	}
	return all
}

func bytesOf(l *reports.ModelLoad) int64 {
	return cmp.Or(l.Facts.HostBytes+l.Facts.GPUBytes, l.Facts.Size)
}

func speedOf(l *reports.ModelLoad, memory *scheduler.Memory) gain.Speed {
	known := l.ForScheduler(l.Name, 0)
	s := gain.Speed{Token: l.TokenMs / 1000, Doubles: l.Doubles, StepDoubles: l.LongDoubles, Slots: cmp.Or(l.PoolSlots, l.Slots), Bytes: bytesOf(l), Loaded: l.Loaded,
		Load: cmp.Or(l.LoadMs, scheduler.EstimatedLoadMs(l.Facts.Size)) / 1000}
	if l.Loaded {
		s.Pool = cmp.Or(l.KVPool, s.Slots*l.MaxContext())
	}
	for _, pace := range known.Decode {
		s.Steps = append(s.Steps, gain.Step{Streams: pace.Streams, Seconds: pace.Ms / 1000})
	}
	if memory != nil {
		for _, r := range memory.Residents {
			if r.Digest == l.Digest && r.LoadMs > 0 {
				s.Load = r.LoadMs / 1000
			}
		}
	}
	return s
}

// guessSpeed scales a machine's model of the nearest size to one that it lacks, since each token
// reads all weights. Without a similar one, the replay takes the speed of the real machine.
func guessSpeed(p fleet.Peer, holder *reports.ModelLoad) (s gain.Speed) {
	nearest := 8.0 // the largest ratio of sizes that says anything
	for i := range p.Load.Models {
		l := &p.Load.Models[i]
		if holder == nil || l.Facts.Size <= 0 || l.TokenMs <= 0 {
			continue
		}
		scale := ratio(holder.Facts.Size, l.Facts.Size)
		if apart := max(scale, 1/scale); apart < nearest {
			nearest = apart
			like := speedOf(l, nil)
			s = gain.Speed{Token: like.Token * scale, Doubles: like.Doubles, StepDoubles: like.StepDoubles}
			for _, step := range like.Steps {
				s.Steps = append(s.Steps, gain.Step{Streams: step.Streams, Seconds: step.Seconds * scale})
			}
		}
	}
	return s
}
