package upstream

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/url"
	"reflect"
	"slices"
	"sync"
	"time"

	"tandem/node/internal/catalog"
	"tandem/node/internal/config"
	"tandem/node/internal/contract"
	"tandem/node/internal/event"
	"tandem/node/internal/proc"
	"tandem/node/internal/upstream/client"
)

// The pace of health checks.
const (
	idleCheck    = time.Minute
	silentCheck  = 5 * time.Second        // while requests wait and the server sends nothing
	retryCheck   = time.Second            // after the first failure; doubles up to idleCheck
	checkGap     = 200 * time.Millisecond // at least, however many requests ask for one
	checkTimeout = 10 * time.Second
)

// batchingSlots replaces an automatic --parallel for vLLM and SGLang, which batch far more.
const batchingSlots = 64

// server is one upstream of this node.
type server struct {
	env      *proc.Env
	settings config.Upstream
	id       string
	client   *client.Client
	list     func(context.Context) (client.Kind, []client.Model, error)
	changed  func()      // called without the lock
	timer    *time.Timer // of the next check; set under the lock

	mu struct {
		sync.Mutex
		kind    client.Kind
		models  []client.Model
		problem string    // "": it is up
		since   time.Time // of that
		queues  map[string]*queue

		checked   time.Time
		failures  int           // of checks, in a row
		suspect   bool          // a check is wanted now
		done      chan struct{} // closed by the next check
		requests  int
		busySince time.Time
		lastModel string // of the latest request

		alive context.Context // of requests; ends when the server is found unreachable
		lose  context.CancelCauseFunc
	}
}

func newServer(env *proc.Env, settings config.Upstream, changed func()) *server {
	s := &server{env: env, settings: settings, id: serverID(env.ID, settings.URL), changed: changed, timer: time.NewTimer(0),
		client: client.New(env.Config.Network, settings.Name, settings.URL, settings.Key, viaPrefix+env.ID)}
	s.list = s.client.Models
	s.mu.problem, s.mu.since = "upstream "+settings.Name+" has not responded yet", time.Now()
	s.mu.queues, s.mu.done = map[string]*queue{}, make(chan struct{})
	s.mu.alive, s.mu.lose = context.WithCancelCause(context.Background())
	return s
}

// serverID is equal on nodes for which a URL means the same server.
func serverID(node, address string) string {
	if u, err := url.Parse(address); err != nil || config.IsLoopback(u.Host) || config.IsLoopback(u.Host+":0") ||
		slices.Contains([]string{"0.0.0.0", "::", "host.docker.internal", "host.containers.internal"}, u.Hostname()) {
		address += node
	}
	return fmt.Sprintf("%.8x", sha256.Sum256([]byte(address)))
}

func (s *server) state() contract.Upstream {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.stateLocked()
}

func (s *server) stateLocked() contract.Upstream {
	state := contract.Upstream{Name: s.settings.Name, Server: s.id, Kind: string(s.mu.kind), Problem: s.mu.problem, Since: s.mu.since, Replicas: s.settings.Replicas}
	for _, m := range s.mu.models {
		state.Models = append(state.Models, m.UpstreamModel)
	}
	return state
}

// watch checks the server until ctx ends.
func (s *server) watch(ctx context.Context) {
	defer s.timer.Stop()
	for {
		select {
		case <-s.timer.C:
		case <-ctx.Done():
			return
		}
		s.mu.Lock()
		due := s.scheduleLocked() <= 0
		s.mu.Unlock()
		if due {
			s.check(ctx)
		}
	}
}

// scheduleLocked sets the timer to the next check, and returns the time until then.
func (s *server) scheduleLocked() time.Duration {
	wait := time.Until(s.dueLocked())
	s.timer.Reset(wait)
	return wait
}

func (s *server) dueLocked() time.Time {
	idle := s.mu.checked.Add(idleCheck)
	switch {
	case s.mu.suspect:
		return s.mu.checked.Add(checkGap)
	case s.mu.failures > 0:
		return s.mu.checked.Add(min(retryCheck<<min(s.mu.failures-1, 8), idleCheck))
	case s.mu.requests == 0:
		return idle
	case s.mu.kind == client.Generic: // some answer nothing else while they generate; TCP keep-alive covers them
		return time.Now().Add(idleCheck)
	}
	silent := slices.MaxFunc([]time.Time{s.mu.checked, s.mu.busySince, s.client.Heard()}, time.Time.Compare).Add(silentCheck)
	return slices.MinFunc([]time.Time{silent, idle}, time.Time.Compare)
}

// nextCheck asks for a check, and returns a channel that is closed after it.
func (s *server) nextCheck() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.suspect = true
	s.scheduleLocked()
	return s.mu.done
}

func (s *server) check(ctx context.Context) {
	s.mu.Lock()
	done, began := s.mu.done, time.Now()
	s.mu.done, s.mu.suspect = make(chan struct{}), false
	s.mu.Unlock()
	defer close(done)

	limited, cancel := context.WithTimeoutCause(ctx, checkTimeout, s.client.Unreachable(fmt.Sprintf("no response within %v", checkTimeout)))
	defer cancel()
	kind, models, err := s.list(limited)
	if ctx.Err() != nil {
		return
	}
	before, after := s.record(kind, models, err, s.client.Heard().After(began))
	if !reflect.DeepEqual(before, after) {
		s.changed()
	}
	if before.Problem != after.Problem {
		s.env.Events.Emit(event.UpstreamChanged{Upstream: after.Name, Kind: after.Kind, Models: len(after.Models), Problem: after.Problem})
	}
}

// record takes the result of a check. Requests are given up only if the server was silent too.
func (s *server) record(kind client.Kind, models []client.Model, err error, heard bool) (before, after contract.Upstream) {
	s.mu.Lock()
	defer s.mu.Unlock()
	before, s.mu.checked = s.stateLocked(), time.Now()
	defer s.scheduleLocked()
	if (err == nil) != (s.mu.problem == "") {
		s.mu.since = s.mu.checked
	}
	if err != nil {
		s.mu.problem, s.mu.failures = err.Error(), s.mu.failures+1
		if client.HasCode(err, client.CodeUnreachable) && !heard {
			s.mu.lose(s.downLocked())
			s.mu.alive, s.mu.lose = context.WithCancelCause(context.Background())
		}
		return before, s.stateLocked()
	}
	slots := max(s.env.Config.Parallel, 1)
	if s.env.Config.Auto.Parallel && (kind == client.VLLM || kind == client.SGLang) {
		slots = batchingSlots
	}
	for i := range models {
		models[i].Slots = cmp.Or(models[i].Slots, slots)
	}
	s.mu.kind, s.mu.models, s.mu.problem, s.mu.failures = kind, models, "", 0
	for name, q := range s.mu.queues {
		if s.findLocked(name) == nil && q.running == 0 {
			delete(s.mu.queues, name)
		}
	}
	return before, s.stateLocked()
}

func (s *server) downLocked() error {
	return unavailable("%s", s.mu.problem)
}

// findLocked returns the model with a name, or for "" the only one.
func (s *server) findLocked(name string) *client.Model {
	for i := range s.mu.models {
		if catalog.SameName(s.mu.models[i].Name, name) || name == "" && len(s.mu.models) == 1 {
			return &s.mu.models[i]
		}
	}
	return nil
}

var errUnlisted = errors.New("the server does not list the model")

// model returns a model of a server that is up. Otherwise it checks the server first, which may
// have come back or got the model since.
func (s *server) model(ctx context.Context, name string) (*client.Model, error) {
	find := func() (*client.Model, error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.mu.problem != "" {
			return nil, s.downLocked()
		}
		if m := s.findLocked(name); m != nil {
			return m, nil
		}
		return nil, errUnlisted
	}
	if m, err := find(); err == nil {
		return m, nil
	}
	select {
	case <-s.nextCheck():
	case <-s.env.Stopping.Done():
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	return find()
}
