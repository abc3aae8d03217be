package library

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"tandem/node/api"
	"tandem/node/internal/catalog"
	"tandem/node/internal/contract"
	"tandem/node/internal/event"
	"tandem/node/internal/fleet"
	"tandem/node/internal/proc"
	"tandem/node/internal/rpc"
	"tandem/node/models"
)

const (
	pullsMax = 64 // that run or wait on one node
	// claimTime lets peers hear that this node is about to download a model, and it of them.
	claimTime = 3 * fleet.ReportInterval
)

var errPullCancelled = rpc.WithStatus(http.StatusConflict, "pull_cancelled", errors.New("the pull was cancelled"))

// pulls are the downloads of this node.
type pulls struct {
	mu     sync.Mutex
	jobs   map[*pullJob]bool
	claims map[*pullClaim]bool // true once it downloads
}

type pullJob struct {
	name   string // see models.PullName
	cancel context.CancelCauseFunc
	status atomic.Value // a string
}

type pullClaim struct{ name string }

// Puller runs pulls, which outlive their clients, and downloads what no peer has.
type Puller struct {
	Distribute Distributor // set before the first pull; may be nil

	library       *Library
	store         *models.Store
	env           *proc.Env
	fleet         *fleet.Fleet
	reportChanged func() // refreshes this node's report to its peers

	pulls pulls
}

func pullKey(ref string) string { return strings.ToLower(catalog.BareName(ref)) }

// Pull implements api.Library. On a node it goes on after ctx has ended, until CancelPull.
func (l *Library) Pull(ctx context.Context, ref string, progress func(api.PullProgress)) error {
	return l.PullFor(ctx, ref, nil, false, progress)
}

// PullFor is Pull for a client that calls Spread afterwards. If it has left by then, the node does that.
func (l *Library) PullFor(ctx context.Context, ref string, to []string, all bool, progress func(api.PullProgress)) error {
	return l.Puller.start(ctx, ref, to, all, progress)
}

// start runs a pull as a job of the node, and follows it for as long as ctx lasts.
func (pl *Puller) start(ctx context.Context, ref string, to []string, all bool, progress func(api.PullProgress)) error {
	if !pl.library.onNode() {
		return pl.pullToEnd(ctx, ref, progress)
	}
	running, cancel := context.WithCancelCause(pl.env.Stopping)
	job := &pullJob{name: models.PullName(ref), cancel: cancel}
	job.status.Store("starting")
	if !pl.pulls.add(job) {
		cancel(nil)
		return contract.Busy(http.StatusTooManyRequests, time.Minute, "%d pulls are running or waiting on this node; try again when one has ended", pullsMax)
	}
	steps, done := make(chan api.PullProgress), make(chan error, 1)
	pl.env.Go(func() {
		err := pl.pullToEnd(running, ref, func(p api.PullProgress) {
			job.status.Store(p.Status)
			select {
			case steps <- p:
			case <-ctx.Done():
			}
		})
		pl.pulls.remove(job)
		done <- err
		if forOthers := all || len(to) > 0; forOthers && err == nil && ctx.Err() != nil {
			if _, err := pl.library.Spread(pl.env.Stopping, ref, to, all, func(any) {}); err != nil {
				pl.env.Log.Warn("a pulled model was not given to the other nodes", "model", job.name, "error", err)
			}
		}
	})
	for {
		select {
		case p := <-steps:
			progress(p)
		case err := <-done:
			return err
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

func (p *pulls) add(job *pullJob) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.jobs) == pullsMax {
		return false
	}
	p.jobs[job] = true
	return true
}

func (p *pulls) remove(job *pullJob) {
	p.mu.Lock()
	defer p.mu.Unlock()
	job.cancel(nil)
	delete(p.jobs, job)
}

// CancelPull ends the pulls of a name on this node, and reports whether there were any. What they
// have downloaded stays for the next one.
func (l *Library) CancelPull(ref string) (found bool) {
	l.Puller.pulls.mu.Lock()
	defer l.Puller.pulls.mu.Unlock()
	for job := range l.Puller.pulls.jobs {
		if catalog.SameName(job.name, models.PullName(ref)) {
			job.cancel(errPullCancelled)
			found = true
		}
	}
	return found
}

// Getting is a download or a copy. Pull marks one that CancelPull ends.
type Getting struct {
	models.Getting
	Pull bool
}

// Getting lists the transfers of the store, and the pulls that are waiting for something else.
func (pl *Puller) Getting() (all []Getting) {
	for _, transfer := range pl.store.Getting() {
		all = append(all, Getting{Getting: transfer})
	}
	pl.pulls.mu.Lock()
	defer pl.pulls.mu.Unlock()
	for job := range pl.pulls.jobs {
		i := slices.IndexFunc(all, func(g Getting) bool { return catalog.SameName(g.Name, job.name) })
		if i < 0 {
			i, all = len(all), append(all, Getting{})
			all[i].Name, all[i].Status = job.name, job.status.Load().(string)
		}
		all[i].Pull = true
	}
	slices.SortFunc(all, func(a, b Getting) int { return strings.Compare(a.Name, b.Name) })
	return all
}

func (pl *Puller) pullToEnd(ctx context.Context, ref string, progress func(api.PullProgress)) error {
	pull := pl.pull
	switch {
	case pl.library.onNode():
	case IsPath(ref): // only a person at this machine may name its files
		pull = pl.store.Import
	default:
		pull = pl.store.Pull
	}
	began := time.Now()
	var bytes int64
	m, err := pull(ctx, ref, func(p models.Progress) {
		if !strings.HasPrefix(p.Status, CopyingLayers) {
			bytes = max(bytes, p.Total)
		}
		if p.Status == "success" && pl.library.onNode() {
			pl.reportPending(ctx, ref, progress)
		}
		progress(api.PullProgress{Status: p.Status, Digest: p.Digest, Total: p.Total, Completed: p.Completed})
	})
	if err == nil && m.Source == models.Own && m.Requested.Before(began) { // the pull wrote no manifest, or a copy's
		err = pl.store.MarkRequested(m)
	}
	if pl.library.onNode() {
		pl.reportChanged()
		if err == nil {
			pl.library.Provider.replaceStarter(m)
		}
		pl.env.Events.Emit(pullFinished(ref, bytes, err))
	}
	if errors.Is(err, models.ErrNotFound) { // it says what there is where it was looked for
		return rpc.WithStatus(http.StatusNotFound, "model_not_found", err)
	}
	return rpc.Refusal(ref, err)
}

// reportPending names the other nodes whose file a pull has just replaced.
func (pl *Puller) reportPending(ctx context.Context, ref string, progress func(api.PullProgress)) {
	pl.library.pulled.Store(new(time.Now()))
	pl.library.publishNow(ctx)
	m, _ := pl.store.Pulled(ref) // without a name, no node is pending
	for _, node := range pl.fleet.Catalog.Outdated(m.Name) {
		progress(api.PullProgress{Status: pending(node, "takes the new file")})
	}
	if nodes := pl.fleet.Catalog.Updating(m.Name); len(nodes) > 0 {
		progress(api.PullProgress{Status: "the new file replaces the copies on " + strings.Join(nodes, ", ")})
	}
}

// pending says what an absent node does when it returns.
func pending(node catalog.Absent, action string) string {
	if !node.Follows {
		return node.Name + " is away, and cannot change its copy by itself; repeat the command when it has returned"
	}
	return fmt.Sprintf("%s is away, and %s when it returns", node.Name, action)
}

// download pulls a model that no peer has. If one is downloading it too, this node waits and
// copies it from there, so that the file crosses the internet line once.
func (pl *Puller) download(ctx context.Context, ref string, progress func(models.Progress)) (models.Model, error) {
	claim := &pullClaim{pullKey(ref)}
	pl.setClaim(func(claims map[*pullClaim]bool) { claims[claim] = false })
	defer pl.setClaim(func(claims map[*pullClaim]bool) { delete(claims, claim) })
	// A peer's claim ends a moment before its model is listed, so it takes two rounds without one.
	for waited, rounds := false, min(1, len(pl.fleet.Responding())); rounds > 0; rounds-- {
		select {
		case <-time.After(claimTime):
		case <-ctx.Done():
			return models.Model{}, context.Cause(ctx)
		}
		m, listed := pl.fleet.Catalog.Find(ref)
		if waited { // it is listed under its full name
			m, listed, _ = pl.fleet.Catalog.Resolve(ref)
		}
		if listed {
			return pl.pull(ctx, m.Name, progress)
		}
		if rival := pl.rivalFor(claim.name); rival != "" {
			if !waited {
				progress(models.Progress{Status: "waiting for " + rival + ", which is downloading it"})
			}
			waited, rounds = true, 3
		}
	}
	pl.setClaim(func(claims map[*pullClaim]bool) { claims[claim] = true })
	return pl.pullAndDistribute(ctx, ref, progress)
}

// rivalFor names a peer that downloads a model, or is about to and has a lower id.
func (pl *Puller) rivalFor(name string) string {
	for id, peer := range pl.fleet.Connected() {
		downloads, claimed := peer.Load.Pulls[name]
		if string(id) != pl.env.ID && (downloads || claimed && string(id) < pl.env.ID) {
			return peer.Member.Name
		}
	}
	return ""
}

func (pl *Puller) setClaim(change func(map[*pullClaim]bool)) {
	pl.pulls.mu.Lock()
	change(pl.pulls.claims)
	pl.pulls.mu.Unlock()
	pl.reportChanged()
}

// Pulls is this node's part of its report.
func (pl *Puller) Pulls() map[string]bool {
	pl.pulls.mu.Lock()
	defer pl.pulls.mu.Unlock()
	names := map[string]bool{}
	for claim, downloads := range pl.pulls.claims {
		names[claim.name] = names[claim.name] || downloads
	}
	return names
}

func pullFinished(ref string, bytes int64, err error) event.PullFinished {
	done := event.PullFinished{Ref: ref, Bytes: bytes}
	if err != nil {
		done.Error = err.Error()
	}
	return done
}

// pull gets a model: a newer version of what is here, or the file that other nodes have
// under the name, or else what the name means on the internet. As long as others have a
// model that is not here, no other file gets its name.
func (pl *Puller) pull(ctx context.Context, ref string, progress func(models.Progress)) (models.Model, error) {
	defer pl.env.Activity.Hold()()
	if m, err := pl.store.Pulled(ref); err == nil && pl.library.Names.fate(m).Deleted {
		if err := pl.library.catchUp(ctx, m.Name); err != nil {
			return m, err
		}
	} else if err == nil {
		if pl.library.Names.fate(m).Replacement != nil && !m.Named() {
			return pl.pullUpdate(ctx, m, progress)
		}
		if m.Replica { // as if it had been copied from peers now
			return m, pl.store.Keep(m.Name)
		}
		if !m.Named() && strings.EqualFold(catalog.BareName(m.Name), catalog.BareName(ref)) {
			return m, nil // nobody has a newer one
		}
		return pl.pullAndDistribute(ctx, ref, progress)
	}
	m, ok := pl.fleet.Catalog.Find(ref)
	if !ok {
		return pl.download(ctx, ref, progress)
	}
	m, err := pl.library.Names.WithDigest(ctx, m)
	if err != nil {
		return models.Model{}, err
	}
	got, err := pl.library.Copier.copyFromPeers(ctx, m, progress)
	if _, noEngine := errors.AsType[*contract.UnsupportedError](err); err == nil || noEngine || ctx.Err() != nil {
		return got, err
	}
	pl.env.Log.Warn("a model could not be copied from other nodes; trying to pull the same file", "model", ref, "error", err)
	got, pullErr := pl.store.PullSame(ctx, ref, m.Digest, progress)
	if pullErr != nil && ctx.Err() == nil {
		pl.env.Log.Warn("it could not be pulled either", "model", ref, "error", pullErr)
		return models.Model{}, err
	}
	return got, pullErr
}

// pullUpdate replaces a local model by the newer file that only other nodes have.
func (pl *Puller) pullUpdate(ctx context.Context, old models.Model, progress func(models.Progress)) (models.Model, error) {
	if newer, ok := pl.fleet.Catalog.Find(old.Name); ok && newer.Digest != old.Digest {
		return pl.library.Copier.copyFromPeers(ctx, newer, progress)
	}
	return old, contract.Busy(http.StatusServiceUnavailable, time.Minute,
		"model %s was updated on a node that is away; this node serves its older file, and copies the new one when that node returns", old.Name)
}
