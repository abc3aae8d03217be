// Package proc holds what would be process globals if several nodes could not share a
// process: id, settings, log, events, engines and lifetime.
package proc

import (
	"context"
	"errors"
	"log/slog"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"tandem/internal/activity"
	"tandem/node/engine"
	"tandem/node/internal/config"
	"tandem/node/internal/engines"
	"tandem/node/internal/event"
)

// Env is fixed once node.New has returned, except for its counters.
type Env struct {
	ID      string // of the node
	Version string // of the program
	Started time.Time
	Config  config.Config
	Driver  engine.Driver // the embedded one
	Log     *slog.Logger
	Events  *event.Hub
	// Activity slows periodic tasks while no node has work. Requests, events and changed reports
	// count as work by themselves.
	Activity *activity.Monitor

	KVRAMMax int64 // bytes to which an automatic Config.KVRAM may grow; 0: it stays

	Stopping context.Context // ends when shutdown begins
	Requests context.Context // parent of all requests; ends when the drain time is over
	Running  Counter         // requests in flight, including those of peers

	tasks    sync.WaitGroup
	selected sync.Once
	engines  *engines.Selector
}

// Counter counts work in progress, which keeps the node busy.
type Counter struct {
	Activity *activity.Monitor
	n        atomic.Int64
	changed  atomic.Pointer[time.Time]
}

// Add changes the count.
func (c *Counter) Add(delta int) {
	c.changed.Store(new(time.Now()))
	c.n.Add(int64(delta))
	c.Activity.Add(delta)
}

// Load returns the count.
func (c *Counter) Load() int64 { return c.n.Load() }

// Touch counts as work that has just ended.
func (c *Counter) Touch() { c.Add(0) }

// Idle is how long there has been no work.
func (c *Counter) Idle() time.Duration {
	if c.Load() > 0 {
		return 0
	}
	if changed := c.changed.Load(); changed != nil {
		return time.Since(*changed)
	}
	return math.MaxInt64
}

// Engines chooses between Driver and a stock engine.
func (e *Env) Engines() *engines.Selector {
	e.selected.Do(func() { e.engines = engines.New(e.Config, e.Driver, e.Log) })
	return e.engines
}

// Go runs fn on a goroutine that shutdown waits for.
func (e *Env) Go(fn func()) { e.tasks.Go(fn) }

// Wait waits for the goroutines of Go.
func (e *Env) Wait() { e.tasks.Wait() }

// CloseTimeout bounds each step of shutdown after the drain: cancelled requests and models freed.
const CloseTimeout = 15 * time.Second

// ErrStopping refuses what comes after the node began to stop.
var ErrStopping = errors.New("the node is stopping")

// Milliseconds is the unit of reports and estimates.
func Milliseconds(d time.Duration) float64 { return d.Seconds() * 1000 }
