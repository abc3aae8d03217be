// Package admin implements the operator's API for the cluster: settings, drain, join and
// removal, the events of all nodes, a proxy to each node's admin routes, the sizing
// calculator, and the types of /admin/status.
package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"tandem/cluster/member"
	"tandem/internal/presence"
	"tandem/node/api"
	"tandem/node/internal/contract"
	"tandem/node/internal/event"
	"tandem/node/internal/fleet"
	"tandem/node/internal/kvadmin"
	"tandem/node/internal/mesh"
	"tandem/node/internal/planner"
	"tandem/node/internal/proc"
	"tandem/node/internal/rpc"
	"tandem/node/internal/secrets"
	"tandem/xfer"
)

// Services that show a node on the page of another one: what happens there, and its
// administration over HTTP.
const (
	serviceEvents = "events"
	serviceAdmin  = "admin"
)

// Pace and limits of what pages are told.
const (
	statusEvery = 2 * time.Second
	// eventMax is the longest event of another node, in bytes: the status of one that
	// knows many nodes and models.
	eventMax = 1 << 20
	// watchersMax is how many pages may follow the cluster at one node. Each costs a
	// stream to every other node.
	watchersMax = 16
	rewatchMin  = time.Second // before a lost stream is opened anew; doubles
	rewatchMax  = 10 * time.Second
)

// Kinds of what pages are told beside events.
const (
	kindOfHello  = "hello"  // first: which node tells
	kindOfStatus = "status" // a Status
)

// Admin is the cluster as a page sees it from one node: api.Nodes.
type Admin struct {
	env     *proc.Env
	mesh    *mesh.Mesh
	fleet   *fleet.Fleet
	keyring *secrets.Keyring
	planner *planner.Planner
	kvAdmin *kvadmin.Admin
	status  func() Status

	watchers  atomic.Int64
	transport *http.Transport
	inner     *http.Server
	streams   chan net.Conn // that others opened to the administration of this node
	over      chan struct{} // closed when no more are taken
	overOnce  sync.Once
}

// New returns an Admin that streams status to web UIs.
func New(env *proc.Env, mesh *mesh.Mesh, fleet *fleet.Fleet, keyring *secrets.Keyring, planner *planner.Planner,
	kvAdmin *kvadmin.Admin, status func() Status) *Admin {
	a := &Admin{env: env, mesh: mesh, fleet: fleet, keyring: keyring, planner: planner, kvAdmin: kvAdmin,
		status: status, streams: make(chan net.Conn), over: make(chan struct{})}
	// One stream, one request: streams are cheap, and an idle one would outlive the page.
	a.transport = &http.Transport{DisableKeepAlives: true, DisableCompression: true, DialContext: a.dial}
	return a
}

// Services are the calls with which peers show this node in their web UI.
func (a *Admin) Services() map[string]xfer.Handler {
	return map[string]xfer.Handler{serviceEvents: a.serveEvents, serviceAdmin: a.serveAdmin}
}

// Serve serves the administration to other nodes until Shutdown.
func (a *Admin) Serve(server *http.Server) {
	a.inner = server
	a.inner.BaseContext = func(net.Listener) context.Context { return a.env.Requests }
	a.env.Go(func() { _ = a.inner.Serve(a) }) // it ends with the listener
}

// Shutdown ends what others asked of the administration. Serve must have been called.
func (a *Admin) Shutdown(ctx context.Context) error {
	err := a.inner.Shutdown(ctx)
	if errors.Is(err, context.DeadlineExceeded) {
		err = a.inner.Close()
	}
	return err
}

// Accept implements net.Listener.
func (a *Admin) Accept() (net.Conn, error) {
	select {
	case c := <-a.streams:
		return c, nil
	case <-a.over:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (a *Admin) Close() error {
	a.overOnce.Do(func() { close(a.over) })
	return nil
}

// Addr implements net.Listener.
func (a *Admin) Addr() net.Addr { return streamsAddr{} }

// streamsAddr is the address of what has none.
type streamsAddr struct{}

func (streamsAddr) Network() string { return "peer" }
func (streamsAddr) String() string  { return serviceAdmin }

// serveAdmin hands a stream to the server and keeps it until it ends.
func (a *Admin) serveAdmin(ctx context.Context, s *xfer.Stream) error {
	select {
	case a.streams <- s:
		<-s.Done()
		return nil
	case <-a.over:
		return proc.ErrStopping
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// dial opens a stream to the administration of the node whose id is the host.
func (a *Admin) dial(ctx context.Context, _, addr string) (net.Conn, error) {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, err
	}
	s, err := a.mesh.Link.Open(ctx, member.ID(host), serviceAdmin)
	if err != nil {
		return nil, err
	}
	return s, nil
}

// At implements api.Nodes.
func (a *Admin) At(node string) (http.RoundTripper, string, error) {
	if node == "self" || node == a.env.ID {
		return nil, a.env.ID, nil
	}
	id, err := a.known(node)
	if err != nil {
		return nil, "", err
	}
	return a.transport, string(id), nil
}

// known is the id of another node that is given by its id.
func (a *Admin) known(node string) (member.ID, error) {
	id, err := member.ParseID(node)
	if err == nil && a.mesh.IsOpen() {
		if _, ok := a.mesh.Gossip.Member(id); ok {
			return id, nil
		}
	}
	return "", &contract.Error{Status: http.StatusNotFound, Type: "invalid_request_error", Code: "node_not_found", Param: "node",
		Message: fmt.Sprintf("node: %.64q is not the id of a node of this cluster; allowed: those that /admin/status lists, and self", node)}
}

// Events implements api.Nodes: what happens on all nodes, and every few seconds the
// state of each. The first says which node this is.
func (a *Admin) Events(ctx context.Context, each func(name string, data []byte) error) error {
	if a.watchers.Add(1) > watchersMax {
		a.watchers.Add(-1)
		return contract.Busy(http.StatusTooManyRequests, 10*time.Second, "%d clients already follow this node's events, which is the limit; close a web UI tab", watchersMax)
	}
	defer a.watchers.Add(-1)
	var all sync.WaitGroup
	defer all.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(a.env.Stopping, func() { cancel(proc.ErrStopping) })()
	out := make(chan event.Encoded)
	take := func(name string, data []byte) error {
		select {
		case out <- event.Encoded{Kind: name, Data: data}:
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	hello, err := json.Marshal(map[string]any{"time": time.Now(), "node": a.env.ID, "kind": kindOfHello, "data": map[string]string{"node": a.env.ID}})
	if err != nil {
		return err
	}
	if err := each(kindOfHello, hello); err != nil {
		return err
	}
	all.Go(func() { cancel(a.watch(ctx, take)) })
	if a.mesh.IsOpen() {
		all.Go(func() { a.watchOthers(ctx, take) })
	}
	for {
		select {
		case next := <-out:
			if err := each(next.Kind, next.Data); err != nil {
				return err
			}
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// watch tells what happened here lately, what happens from now on, and the state of
// this node every few seconds, until ctx ends or each fails.
func (a *Admin) watch(ctx context.Context, each func(name string, data []byte) error) error {
	recent, ch, end := a.env.Events.Open()
	defer end()
	if err := a.tellStatus(each); err != nil {
		return err
	}
	for _, e := range recent {
		if out, err := a.env.Events.Encode(e); err == nil {
			if err := each(out.Kind, out.Data); err != nil {
				return err
			}
		}
	}
	ticker := time.NewTicker(statusEvery)
	defer ticker.Stop()
	for {
		var err error
		select {
		case e := <-ch:
			err = each(e.Kind, e.Data)
		case <-ticker.C:
			err = a.tellStatus(each)
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		if err != nil {
			return err
		}
	}
}

func (a *Admin) tellStatus(each func(name string, data []byte) error) error {
	data, err := json.Marshal(struct {
		Time time.Time `json:"time"`
		Node string    `json:"node"`
		Kind string    `json:"kind"`
		Data Status    `json:"data"`
	}{time.Now(), a.env.ID, kindOfStatus, a.status()})
	if err != nil {
		return err
	}
	return each(kindOfStatus, data)
}

// serveEvents tells another node what happens here, for the pages that people have
// open there.
func (a *Admin) serveEvents(ctx context.Context, s *xfer.Stream) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(a.env.Stopping, func() { cancel(proc.ErrStopping) })()
	return a.watch(ctx, func(_ string, data []byte) error { return xfer.WriteMessage(s, data) })
}

// watchOthers follows the other nodes until ctx ends.
func (a *Admin) watchOthers(ctx context.Context, take func(string, []byte) error) {
	var all sync.WaitGroup
	defer all.Wait()
	followed := map[member.ID]context.CancelFunc{}
	defer func() {
		for _, end := range followed {
			end()
		}
	}()
	ticker := time.NewTicker(rewatchMin)
	defer ticker.Stop()
	for {
		present := map[member.ID]bool{}
		for _, m := range a.mesh.Gossip.Members() {
			if m.ID == member.ID(a.env.ID) || !presence.Of(m.State).Responds {
				continue
			}
			present[m.ID] = true
			if followed[m.ID] == nil {
				one, end := context.WithCancel(ctx)
				followed[m.ID] = end
				all.Go(func() { a.watchOne(one, m.ID, take) })
			}
		}
		for id, end := range followed {
			if !present[id] {
				end()
				delete(followed, id)
			}
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
	}
}

// watchOne follows one node until ctx ends, whenever it can be reached. A node of an
// older version has no such service; it is asked again, for it may be replaced.
func (a *Admin) watchOne(ctx context.Context, id member.ID, take func(string, []byte) error) {
	pause := rewatchMin
	for {
		begin := time.Now()
		err := a.listen(ctx, id, take)
		if ctx.Err() != nil {
			return
		}
		a.env.Log.Debug("the event stream of a node ended", "node", a.fleet.Name(id), "error", err)
		if time.Since(begin) > rewatchMax {
			pause = rewatchMin
		}
		select {
		case <-time.After(pause):
			pause = min(2*pause, rewatchMax)
		case <-ctx.Done():
			return
		}
	}
}

func (a *Admin) listen(ctx context.Context, id member.ID, take func(string, []byte) error) error {
	s, err := a.mesh.Link.OpenBound(ctx, id, serviceEvents)
	if err != nil {
		return err
	}
	defer s.Close()
	for {
		data, err := xfer.ReadMessage(s, eventMax)
		if err != nil {
			return err
		}
		kind, err := checkEvent(data, id)
		if err != nil {
			return err
		}
		if err := take(kind, data); err != nil {
			return err
		}
	}
}

// checkEvent reads the kind of an event that came from a node. A node speaks for
// itself only.
func checkEvent(data []byte, from member.ID) (kind string, err error) {
	var e struct {
		Node member.ID       `json:"node"`
		Kind string          `json:"kind"`
		Data json.RawMessage `json:"data"`
	}
	if err := json.Unmarshal(data, &e); err != nil {
		return "", fmt.Errorf("an event is not valid JSON: %w", err)
	}
	switch {
	case e.Node != from:
		return "", fmt.Errorf("an event of node %.40q that came from %s", string(e.Node), from.Short())
	case e.Kind == "" || len(e.Kind) > contract.MaxIdentifier:
		return "", fmt.Errorf("an event whose kind has %d bytes; allowed are 1 to %d", len(e.Kind), contract.MaxIdentifier)
	case len(e.Data) == 0 || e.Data[0] != '{':
		return "", errors.New("an event without data")
	}
	return e.Kind, nil
}

// Taken is the role that a node takes.
type Taken struct {
	Role string `json:"role"`
}

// Role implements api.Nodes: this node takes a role until it is started again, or until
// it is given "auto": then what it was started with, or the plan, counts again. It takes
// the role when it has finished what it does.
func (a *Admin) Role(role string) (any, error) {
	roles := []string{"auto", string(member.Hybrid), string(member.Prefill), string(member.Decode)}
	if !slices.Contains(roles, role) {
		return nil, contract.BadRequest("role", "role: %.40q; allowed: auto, hybrid, prefill, decode", role)
	}
	if err := a.mesh.Require(); err != nil {
		return nil, err
	}
	a.planner.SetRole(role)
	return Taken{role}, nil
}

// Fetch implements api.Nodes: this node takes over a prefix that another one holds,
// what leads to it and what follows.
func (a *Admin) Fetch(ctx context.Context, from, id string) (any, error) {
	node, err := a.known(from)
	if err != nil {
		return nil, err
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+string(node)+"/admin/kv/export?id="+id, nil)
	if err != nil {
		return nil, err
	}
	resp, err := a.transport.RoundTrip(r)
	if err != nil {
		return nil, contract.Busy(http.StatusServiceUnavailable, 5*time.Second, "node %s does not respond: %v", a.fleet.Name(node), err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(io.LimitReader(resp.Body, rpc.ResponseMax))
		var said struct {
			Error contract.Error `json:"error"`
		}
		if json.Unmarshal(text, &said) != nil || said.Error.Message == "" {
			said.Error.Message = resp.Status
		}
		return nil, &contract.Error{Status: resp.StatusCode, Type: "invalid_request_error", Code: "not_given", Param: "from",
			Message: a.fleet.Name(node) + ": " + said.Error.Message}
	}
	return a.kvAdmin.Import(ctx, io.LimitReader(resp.Body, api.MaxKVImport))
}
