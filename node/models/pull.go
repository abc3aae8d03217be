package models

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	concurrentPulls  = 2 // downloads at once; more only share the line
	progressInterval = 100 * time.Millisecond
)

// Pull gets a model from the network and returns it: "name:tag" or
// "host/namespace/name:tag" from an Ollama registry, "hf.co/org/repo[:quant]" from
// Hugging Face, where weights in safetensors are converted if there is no GGUF, or the
// https address of a GGUF file. A file that another program has on this machine is used
// in place if its digest is the one announced. It blocks; progress is called
// on the caller's goroutine and may be nil. Callers that ask for the same ref at
// the same time share one download. What was downloaded stays for the next Pull
// if ctx ends; other callers' download goes on.
func (s *Store) Pull(ctx context.Context, what string, progress func(Progress)) (Model, error) {
	return s.PullSame(ctx, what, "", progress)
}

// PullSame is Pull for a name that must mean the file with a digest (hex SHA-256; "":
// any). If it means another one by now, nothing is downloaded and the error is a
// *DigestError; of weights that are converted that is only known afterwards.
func (s *Store) PullSame(ctx context.Context, what, digest string, progress func(Progress)) (Model, error) {
	r, err := parseRef(what)
	if err != nil {
		return Model{}, err
	}
	if progress == nil {
		progress = func(Progress) {}
	}
	for {
		t, err := s.pulls.join(r.String()+digest, r.name.String(), func(ctx context.Context, steps func(Progress)) (Model, error) { return s.pull(ctx, r, digest, steps) })
		if err != nil {
			return Model{}, err
		}
		m, err := t.wait(ctx, progress)
		if !errors.Is(err, errAbandoned) {
			return m, err
		}
	}
}

// Getting is a download, or a copy from other nodes, that is under way.
type Getting struct {
	Name string // of the model, as it was asked for
	Progress
}

// Getting lists what is under way, by name.
func (s *Store) Getting() []Getting {
	s.pulls.mu.Lock()
	defer s.pulls.mu.Unlock()
	var out []Getting
	for _, t := range s.pulls.running {
		out = append(out, Getting{t.name, t.last()})
	}
	slices.SortFunc(out, func(a, b Getting) int { return strings.Compare(a.Name, b.Name) })
	return out
}

// PullName is the name under which Getting lists a Pull of what; "" if that is no valid reference.
func PullName(what string) string {
	r, err := parseRef(what)
	if err != nil {
		return ""
	}
	return r.name.String()
}

// Pulled finds the model that a Pull of what brings, if it is here. It fails as Resolve
// does, but a short name of another model is none: for Pull it is one of a registry.
func (s *Store) Pulled(what string) (Model, error) {
	r, err := parseRef(what)
	if err != nil {
		return Model{}, err
	}
	m, err := s.Resolve(r.name.String())
	if found, parseErr := ParseName(m.Name); err == nil && parseErr == nil && found.host != r.name.host {
		return Model{}, fmt.Errorf("%w: %s; %s is here", ErrNotFound, quote(what), m.Name)
	}
	var ambiguous *AmbiguousError
	if errors.As(err, &ambiguous) {
		return Model{}, fmt.Errorf("%w: %s", ErrNotFound, quote(what))
	}
	return m, err
}

// pull is one download from beginning to end.
func (s *Store) pull(ctx context.Context, r ref, only string, steps func(Progress)) (Model, error) {
	if err := s.mayStore(); err != nil {
		return Model{}, err
	}
	release, err := s.pulls.acquire(ctx, steps)
	if err != nil {
		return Model{}, err
	}
	defer release()
	s.removeOld("partial", partialKept, nil) // a node may run for months
	steps(Progress{Status: "pulling manifest"})
	ctx = context.WithValue(ctx, progressKey{}, steps)
	var m Model
	err = s.tryPlans(ctx, r, func(p *plan) (err error) {
		m, err = s.carryOut(ctx, p, only, steps)
		return err
	})
	return m, err
}

// carryOut downloads the files of a plan, and gives them their name.
func (s *Store) carryOut(ctx context.Context, plan *plan, only string, steps func(Progress)) (Model, error) {
	if got := identity(withoutCompanions(plan.announced())); only != "" && plan.parts == nil && got != only {
		return Model{}, &DigestError{Want: only, Got: got}
	}
	if err := s.mayPublish(plan.made); err != nil {
		return Model{}, err
	}
	defer s.announce(plan)()
	obtain := s.obtainFiles
	if plan.parts != nil {
		obtain = s.assemble
	}
	parts, err := obtain(ctx, plan, only, steps)
	if err != nil {
		return Model{}, err
	}
	plan.made.setFiles(parts)
	steps(Progress{Status: "writing manifest"})
	if err := s.publish(plan.made); err != nil {
		return Model{}, err
	}
	m, err := s.Resolve(plan.made.Name)
	if err == nil {
		steps(Progress{Status: "success"})
	}
	return m, err
}

// elsewhere is the path of a file with a digest that another program has on this machine,
// "" if there is none, or if the store has the file itself.
func (s *Store) elsewhere(digest string) string {
	if digest == "" || s.intact(digest, 0) {
		return ""
	}
	m, err := s.byDigest(digest)
	if err != nil || m.Path == s.blobPath(digest) {
		return ""
	}
	return m.Path
}

// plan is what a ref turned out to mean.
type plan struct {
	files []source
	parts *parts // nil: files are the model
	made  *manifest

	candidate string // the path of the file that was chosen from a repository; "": there was no choice
	unlikely  bool   // it is named like a drafter or a projector
}

// announced lists the files as the server describes them.
func (p *plan) announced() []Part {
	parts := make([]Part, len(p.files))
	for i, f := range p.files {
		parts[i] = Part{Digest: f.digest, Size: f.size, Adapter: f.adapter, projector: f.projector, mtp: f.mtp}
	}
	return parts
}

func (s *Store) plan(ctx context.Context, r ref, tried passed) (*plan, error) {
	switch {
	case r.url != nil:
		return s.planURL(r), nil
	case r.name.isHub():
		return s.planHub(ctx, r.name, tried)
	}
	return s.planRegistry(ctx, r.name)
}

func (s *Store) planURL(r ref) *plan {
	origin := url.URL{Scheme: r.url.Scheme, Host: r.url.Host, Path: r.url.Path} // without what may be secret
	made := &manifest{Name: r.name.String(), Shown: r.name.model, parsed: r.name, Origin: origin.String()}
	get := request{url: r.url}
	if r.url.Scheme == "https" && strings.EqualFold(r.url.Host, s.web.hub.Host) {
		get.token = s.web.token()
	}
	p := &plan{made: made}
	for _, path := range siblings(r.url.Path) {
		u := *r.url
		u.Path, get.url = path, &u
		p.files = append(p.files, source{request: get})
	}
	return p
}

// mayPublish refuses early what publish would refuse, and keeps a download from
// replacing a model of another origin that happens to have its name.
func (s *Store) mayPublish(m *manifest) error {
	if err := s.mayStore(); err != nil {
		return err
	}
	e := s.lookup(m.parsed)
	if e == nil || e.name.key() != m.parsed.key() {
		return nil
	}
	if err := m.mayReplace(e); err != nil {
		return err
	}
	previous, err := s.readManifest(s.manifestPath(m.parsed))
	if err == nil && !previous.Replica && !m.sameOrigin(previous) {
		return &NameTakenError{Name: e.shown, Origin: previous.Origin}
	}
	return nil
}

// errAbandoned means that a download was ended because nobody waited for it.
var errAbandoned = errors.New("the download was abandoned")

// errClosed means that the store is being closed.
var errClosed = errors.New("the model store is being closed")

// pulls are the downloads in progress.
type pulls struct {
	slots chan struct{}
	delay func(attempt int) time.Duration
	wg    sync.WaitGroup

	mu       sync.Mutex
	running  map[string]*transfer
	claims   map[string]chan struct{} // partial files in use; closed when free
	arriving map[*plan]bool
	closed   bool
}

func (p *pulls) init() {
	p.slots, p.delay = make(chan struct{}, concurrentPulls), backoff
	p.running, p.claims = map[string]*transfer{}, map[string]chan struct{}{}
	p.arriving = map[*plan]bool{}
}

// claim waits until no other download of this process writes the partial file
// id: two names may mean the same file.
func (p *pulls) claim(ctx context.Context, id string) (release func(), err error) {
	mine := make(chan struct{})
	for {
		p.mu.Lock()
		other := p.claims[id]
		if other == nil {
			p.claims[id] = mine
		}
		p.mu.Unlock()
		if other == nil {
			break
		}
		select {
		case <-other:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
	return func() {
		p.mu.Lock()
		delete(p.claims, id)
		p.mu.Unlock()
		close(mine)
	}, nil
}

func (p *pulls) isClaimed(id string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.claims[id] != nil
}

// acquire waits for one of the slots.
func (p *pulls) acquire(ctx context.Context, steps func(Progress)) (release func(), err error) {
	release = func() { <-p.slots }
	select {
	case p.slots <- struct{}{}:
		return release, nil
	default:
	}
	steps(Progress{Status: "waiting for other downloads"})
	select {
	case p.slots <- struct{}{}:
		return release, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// pause waits before another attempt.
func (p *pulls) pause(ctx context.Context, attempt int) error {
	return sleepContext(ctx, p.delay(attempt))
}

// join finds the download of key or starts it with run, in a goroutine that ends
// when run does. People know it by name.
func (p *pulls) join(key, name string, run func(context.Context, func(Progress)) (Model, error)) (*transfer, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return nil, errClosed
	}
	if t := p.running[key]; t != nil {
		t.enter()
		return t, nil
	}
	ctx, cancel := context.WithCancelCause(context.Background())
	t := &transfer{name: name, cancel: cancel, done: make(chan struct{})}
	t.enter()
	p.running[key] = t
	p.wg.Go(func() {
		t.model, t.err = run(ctx, t.step)
		cancel(nil)
		p.mu.Lock()
		delete(p.running, key)
		p.mu.Unlock()
		close(t.done)
	})
	return t, nil
}

func (p *pulls) close() {
	p.mu.Lock()
	p.closed = true
	for _, t := range p.running {
		t.cancel(errClosed)
	}
	p.mu.Unlock()
	p.wg.Wait()
}

// transfer is one download with those who wait for it.
type transfer struct {
	name   string // of the model
	cancel context.CancelCauseFunc
	done   chan struct{}
	model  Model // set before done is closed
	err    error

	mu      sync.Mutex
	waiters int
	steps   []Progress // one for each status, the last one growing
}

func (t *transfer) enter() {
	t.mu.Lock()
	t.waiters++
	t.mu.Unlock()
}

// leave ends the download if nobody else waits for it.
func (t *transfer) leave() {
	t.mu.Lock()
	t.waiters--
	last := t.waiters == 0
	t.mu.Unlock()
	if last {
		t.cancel(errAbandoned)
	}
}

// step notes progress.
func (t *transfer) step(p Progress) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if n := len(t.steps); n > 0 && t.steps[n-1].Status == p.Status {
		t.steps[n-1] = p
		return
	}
	t.steps = append(t.steps, p)
}

// last is the newest step.
func (t *transfer) last() Progress {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.steps) == 0 {
		return Progress{}
	}
	return t.steps[len(t.steps)-1]
}

// since returns the steps from number n on.
func (t *transfer) since(n int) []Progress {
	t.mu.Lock()
	defer t.mu.Unlock()
	return append([]Progress(nil), t.steps[n:]...)
}

// wait shows progress until the download is done or ctx ends.
func (t *transfer) wait(ctx context.Context, progress func(Progress)) (Model, error) {
	defer t.leave()
	tick := time.NewTicker(progressInterval)
	defer tick.Stop()
	shown, last := 0, Progress{}
	show := func() {
		steps := t.since(shown)
		for _, p := range steps {
			if p != last {
				progress(p)
				last = p
			}
		}
		shown += max(len(steps)-1, 0) // the last one may grow
	}
	for {
		select {
		case <-t.done:
			show()
			return t.model, t.err
		case <-ctx.Done():
			return Model{}, context.Cause(ctx)
		case <-tick.C:
			show()
		}
	}
}
