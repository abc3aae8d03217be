package runner

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"time"

	"tandem/internal/capacity"
	"tandem/node/engine"
	"tandem/node/internal/datadir"
	"tandem/node/internal/reports"
	"tandem/node/models"
)

const (
	resultsVersion  = 1
	resultsMax      = 512 // older ones are dropped
	resultsBytesMax = 1 << 20
)

// trialResults are the content of datadir.LayoutsFile.
type trialResults struct {
	read sync.Once

	mu  sync.Mutex
	all []storedResult // oldest first
}

type resultsFile struct {
	Version int            `json:"version"`
	Results []storedResult `json:"results"`
}

type storedResult struct {
	Digest string `json:"digest"`
	// Basis is a hash of the devices and engines that it was measured on. It counts only while they are the same.
	Basis string `json:"basis"`
	capacity.Result
}

// decodeResults leaves out results from which no time could be computed.
func decodeResults(data []byte) ([]storedResult, error) {
	var f resultsFile
	if err := json.Unmarshal(data, &f); err != nil {
		return nil, err
	}
	if f.Version != resultsVersion {
		return nil, fmt.Errorf("it has version %d, and this release reads %d", f.Version, resultsVersion)
	}
	rate := func(r float64) bool { return r == 0 || reports.Plausible(1000/r) }
	share := func(s float64) bool { return 0 <= s && s <= 1 }
	return slices.DeleteFunc(f.Results, func(r storedResult) bool {
		return !rate(r.Decode) || !rate(r.Prefill) || !share(r.StreamCost) || !share(r.Rereads) || r.Depth < 0 || r.Offloaded < 0
	}), nil
}

func (ls *Layouts) resultsPath() string {
	return filepath.Join(ls.env.Config.DataDir, datadir.LayoutsFile)
}

// storedResults are those of a model, whatever their basis is.
func (ls *Layouts) storedResults(m models.Model) (all []storedResult) {
	t := &ls.results
	t.read.Do(func() {
		data, err := datadir.ReadFile(ls.resultsPath(), resultsBytesMax)
		if err == nil {
			t.all, err = decodeResults(data)
		}
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			ls.env.Log.Warn("the results of `tandem bench --layouts` cannot be read; models get their predicted layouts", "file", ls.resultsPath(), "error", err)
		}
	})
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, r := range t.all {
		if r.Digest == m.Digest {
			all = append(all, r)
		}
	}
	return all
}

// Results are what trials have measured of a model with the present devices and engines.
func (ls *Layouts) Results(m models.Model) (results capacity.Results) {
	for _, r := range ls.storedResults(m) {
		if !r.Until.IsZero() && time.Now().After(r.Until) {
			r.Problem, r.Until = "", time.Time{}
		}
		if r.Basis == ls.basis(m, r.Kind) && r.Result != (capacity.Result{Kind: r.Kind}) {
			results = append(results, r.Result)
		}
	}
	return results
}

// Record replaces the results of some kinds. One that has only its kind removes that.
func (ls *Layouts) Record(m models.Model, results ...capacity.Result) {
	if m.Digest == "" {
		return
	}
	ls.storedResults(m)
	var added []storedResult
	for _, r := range results {
		added = append(added, storedResult{Digest: m.Digest, Basis: ls.basis(m, r.Kind), Result: r})
	}
	t := &ls.results
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, r := range added {
		t.all = slices.DeleteFunc(t.all, func(old storedResult) bool { return old.Digest == r.Digest && old.Kind == r.Kind })
		if r.Result != (capacity.Result{Kind: r.Kind}) {
			t.all = append(t.all[max(0, len(t.all)+1-resultsMax):], r)
		}
	}
	data, err := json.MarshalIndent(resultsFile{Version: resultsVersion, Results: t.all}, "", " ")
	if err == nil {
		err = datadir.WriteFile(ls.resultsPath(), data)
	}
	if err != nil {
		ls.env.Log.Warn("the results of a trial cannot be saved, and last until the node stops", "error", err)
	}
}

// RuleOut keeps a kind from being loaded unasked: for so long, or with 0 for good. Its rates stay.
func (ls *Layouts) RuleOut(m models.Model, k capacity.Kind, problem string, duration time.Duration) {
	r, _ := ls.Results(m).Of(k)
	r.Kind = k
	r.Problem = problem
	r.Until = time.Time{}
	if duration > 0 {
		r.Until = time.Now().Add(duration)
	}
	ls.Record(m, r)
}

// shortageHold is how long a measured layout is ruled out after it has run out of memory, which a game may have taken.
const shortageHold = time.Hour

// giveUp rules out a layout that only a trial has chosen, after it has failed in use.
func (ls *Layouts) giveUp(m models.Model, k capacity.Kind, failure string) {
	var duration time.Duration
	if outOfGPUMemory.MatchString(failure) {
		duration = shortageHold
	}
	ls.env.Log.Warn("the layout that a trial chose has failed; the model gets its usual one", "model", m.Name, "error", failure)
	ls.RuleOut(m, k, "it failed in use: "+failure, duration)
}

// basis identifies what the speed of a kind depends on, besides the model's file.
func (ls *Layouts) basis(m models.Model, k capacity.Kind) string {
	e, _ := ls.runner.Drivers.EngineFor(m) // an unsupported model has no trial
	c, hash := &ls.env.Config, sha256.New()
	fmt.Fprintln(hash, e.Driver.ID(), e.Dir, runtime.NumCPU(), c.Threads, c.KVType, c.GPULayers)
	for _, d := range e.Devices() {
		fmt.Fprintln(hash, d.Name, d.Description)
	}
	if k.Nodes != "" && ls.runner.Splitter != nil {
		fmt.Fprintln(hash, ls.runner.Splitter.Hardware(k))
	}
	return fmt.Sprintf("%.8x", hash.Sum(nil))
}

// withResults gives a request the results of its model. Without any, it takes the trial of the expert
// cache that an earlier release has stored.
func (ls *Layouts) withResults(r engine.LayoutRequest, m models.Model) engine.LayoutRequest {
	r.Measured = ls.Results(m)
	if len(r.Measured) > 0 || ls.runner.EarlierTrial == nil || r.Geometry.ExpertValues == 0 {
		return r
	}
	plain, cached := ls.runner.EarlierTrial(m)
	if cached == (capacity.Result{}) {
		return r
	}
	if _, usual, err := r.Planned(); err == nil {
		plain.Kind, plain.Offloaded = usual.Kind, usual.Offloaded
		cached.Kind, cached.Offloaded = usual.Kind, usual.Offloaded
		cached.ExpertCache = true
		r.Measured = capacity.Results{plain, cached}
	}
	return r
}
