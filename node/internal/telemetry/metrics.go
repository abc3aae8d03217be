// Package telemetry turns a node's events into Prometheus metrics, request timelines and
// OpenTelemetry traces.
package telemetry

import (
	"io"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/common/expfmt"

	"tandem/kvstore"
	"tandem/node/engine"
	"tandem/node/internal/contract"
	"tandem/node/internal/event"
	"tandem/node/internal/kvcache"
	"tandem/scheduler"
	"tandem/xfer"
)

// Metrics is the registry of one node; nothing is registered globally, so that
// several nodes fit in one process. Labels take values of closed sets only:
// endpoints and outcomes of the API, and names of models that were loaded here.
type Metrics struct {
	registry *prometheus.Registry

	requests       *prometheus.CounterVec
	promptTokens   *prometheus.HistogramVec
	cachedTokens   *prometheus.CounterVec
	answerTokens   *prometheus.HistogramVec
	ttft           *prometheus.HistogramVec
	itl            *intervalCollector
	duration       *prometheus.HistogramVec
	modelLoads     *prometheus.CounterVec
	loadSeconds    *prometheus.HistogramVec
	pulls          *prometheus.CounterVec
	kvChecks       *prometheus.CounterVec
	enginesServed  *prometheus.CounterVec
	placed         *prometheus.CounterVec
	moved          *prometheus.CounterVec
	crashes        *prometheus.CounterVec
	refused        *prometheus.CounterVec
	kvWays         *prometheus.CounterVec
	kvMoves        *prometheus.CounterVec
	kvMovedBytes   *prometheus.CounterVec
	kvMoveSeconds  *prometheus.HistogramVec
	kvMoveError    *prometheus.HistogramVec
	estimateError  *prometheus.HistogramVec
	plans          *prometheus.CounterVec
	roleChanges    *prometheus.CounterVec
	selfBenches    *prometheus.CounterVec
	engineSnapshot *engineCollector

	backgroundRuns, backgroundTokens *prometheus.CounterVec

	upstreamUp *prometheus.GaugeVec
}

// latencyBuckets span 0.5 ms (a token of a tiny model) to 5 minutes (the prompt
// of a large one on a slow box), about 2.5 steps a decade.
var latencyBuckets = []float64{.0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 30, 60, 120, 300}

func NewMetrics(source func() []EngineSample, kv func() kvstore.Stats, spared func() [kvcache.Sources]kvcache.Savings, streams, panics, turns func() float64) *Metrics {
	m := &Metrics{registry: prometheus.NewRegistry(), engineSnapshot: newEngineCollector(source)}
	tokens := prometheus.ExponentialBuckets(1, 4, 10)
	m.requests = counter("tandem_requests_total", "Finished requests, by outcome; each request has exactly one outcome.", "endpoint", "model", "outcome")
	m.promptTokens = histogram("tandem_request_prompt_tokens", "Prompt tokens per completed request, including cached tokens.", tokens, "model")
	m.cachedTokens = counter("tandem_cached_prompt_tokens_total", "Prompt tokens served from cache instead of prefilled.", "model")
	m.answerTokens = histogram("tandem_request_answer_tokens", "Output tokens per request.", tokens, "model")
	m.ttft = histogram("tandem_time_to_first_token_seconds", "Time from request arrival to the first token (TTFT).", latencyBuckets, "model")
	m.itl = newIntervalCollector("tandem_inter_token_latency_seconds", "Time between consecutive output tokens (ITL).")
	m.duration = histogram("tandem_request_duration_seconds", "End-to-end request latency.", latencyBuckets, "endpoint")
	m.modelLoads = counter("tandem_model_loads_total", "Attempts to load a model.", "result")
	m.loadSeconds = histogram("tandem_model_load_seconds", "Time to load a model.", latencyBuckets)
	m.kvChecks = counter("tandem_kv_checks_total", "Restored prompts recomputed for verification.", "result")
	m.pulls = counter("tandem_model_pulls_total", "Finished model downloads.", "result")
	m.enginesServed = counter("tandem_engine_requests_served_total", "Requests that this node's engines decoded.", "model")
	m.placed = counter("tandem_requests_placed_total", "Requests received by this node, by whether they were decoded locally or on another node.", "node")
	m.moved = counter("tandem_requests_moved_total", "Responses that failed over because their node was lost or handed them off.")
	m.crashes = counter("tandem_engine_crashes_total", "Lost worker processes and pipelines, by cause: crash, hang, out_of_memory, killed.", "cause")
	m.refused = counter("tandem_placements_refused_total", "Requests refused or lost by the chosen node.")
	m.kvWays = counter("tandem_kv_ways_total", "Prompts with a choice of KV source, by the source chosen: local, fetched, remote, shared.", "way")
	m.kvMoves = counter("tandem_kv_moves_total", "KV transfers from other nodes, by outcome.", "outcome")
	m.kvMovedBytes = counter("tandem_kv_moved_bytes_total", "KV bytes transferred, by direction: in, out.", "direction")
	m.kvMoveSeconds = histogram("tandem_kv_move_seconds", "Duration of KV transfers, including waits.", latencyBuckets)
	m.kvMoveError = histogram("tandem_kv_move_estimate_ratio", "Actual over estimated duration of completed KV transfers.", []float64{.25, .5, .67, .8, .9, 1, 1.1, 1.25, 1.5, 2, 4}, "way")
	m.estimateError = histogram("tandem_estimate_error_seconds", "Absolute error of the TTFT estimate, for requests routed by cost.", latencyBuckets)
	m.plans = counter("tandem_plans_total", "Role plans made by this node as leader: agreed, advised, rolled_back.", "what")
	m.roleChanges = counter("tandem_role_changes_total", "Role changes of this node.", "role")
	m.selfBenches = counter("tandem_self_benchmarks_total", "Self-benchmarks run on idle models.", "model")
	m.backgroundRuns = counter("tandem_background_prefills_total", "Attempts to prefill a conversation's next turn, by outcome: complete, yielded, failed.", "model", "outcome")
	m.backgroundTokens = counter("tandem_background_prefill_tokens_total", "Tokens prefilled in the background; no other prompt token counter includes them.", "model")
	m.upstreamUp = prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: "tandem_upstream_up", Help: "1 if an upstream server of this node passed its last health check, else 0."}, []string{"upstream"})
	m.registry.MustRegister(m.upstreamUp)
	m.registry.MustRegister(m.estimateError, m.plans, m.roleChanges, m.selfBenches, m.backgroundRuns, m.backgroundTokens)
	m.registry.MustRegister(
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "tandem_open_streams", Help: "Responses being streamed."}, streams),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "tandem_background_prefills_pending", Help: "Conversations whose next turn waits for a background prefill, or is in one."}, turns),
		prometheus.NewCounterFunc(prometheus.CounterOpts{Name: "tandem_panics_total", Help: "Requests that ended in a panic."}, panics))
	m.registry.MustRegister(m.requests, m.promptTokens, m.cachedTokens, m.answerTokens, m.ttft, m.itl, m.duration,
		m.modelLoads, m.loadSeconds, m.pulls, m.kvChecks, m.enginesServed, m.placed, m.moved, m.crashes, m.refused, m.kvWays, m.kvMoves, m.kvMovedBytes, m.kvMoveSeconds, m.kvMoveError, m.engineSnapshot, newKVCollector(kv, spared),
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return m
}

func counter(name, help string, labels ...string) *prometheus.CounterVec {
	return prometheus.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, labels)
}

func histogram(name, help string, buckets []float64, labels ...string) *prometheus.HistogramVec {
	return prometheus.NewHistogramVec(prometheus.HistogramOpts{Name: name, Help: help, Buckets: buckets}, labels)
}

// Listen counts events.
func (m *Metrics) Listen(e event.Event) {
	switch e := e.(type) {
	case event.RequestPlaced:
		where := "here"
		if e.Forwarded {
			where = "another"
		}
		m.placed.WithLabelValues(where).Inc()
	case event.UpstreamChanged:
		up := 0.0
		if e.Problem == "" {
			up = 1
		}
		m.upstreamUp.WithLabelValues(e.Upstream).Set(up)
	case event.RequestMoved:
		m.moved.WithLabelValues().Inc()
	case event.EngineCrashed:
		m.crashes.WithLabelValues(e.Cause).Inc()
	case event.KVWayChosen:
		m.kvWays.WithLabelValues(e.Ways[0].Kind).Inc()
	case event.KVMoved:
		m.kvMovedTo(e)
	case event.PlanMade:
		what := "agreed"
		switch {
		case e.Advice:
			what = "advised"
		case e.Rollback:
			what = "rolled_back"
		}
		m.plans.WithLabelValues(what).Inc()
	case event.RoleTaken:
		m.roleChanges.WithLabelValues(e.To).Inc()
	case event.SelfMeasured:
		m.selfBenches.WithLabelValues(e.Model).Inc()
	case event.BackgroundPrefilled:
		m.backgroundTokens.WithLabelValues(e.Model).Add(float64(e.Tokens))
		m.backgroundRuns.WithLabelValues(e.Model, e.Outcome).Inc()
	case event.RequestRefused:
		m.refused.WithLabelValues().Inc()
	case event.RequestFinished:
		m.requestFinished(e)
	case event.ModelLoaded:
		m.modelLoads.WithLabelValues("loaded").Inc()
		m.loadSeconds.WithLabelValues().Observe(e.Seconds)
	case event.ModelFailed:
		m.modelLoads.WithLabelValues("failed").Inc()
	case event.KVChecked:
		result := "equal"
		if !e.Equal {
			result = "different"
		}
		m.kvChecks.WithLabelValues(result).Inc()
	case event.PullFinished:
		result := "complete"
		if e.Error != "" {
			result = "failed"
		}
		m.pulls.WithLabelValues(result).Inc()
	}
}

// kvMovedTo counts a transfer to this node.
func (m *Metrics) kvMovedTo(e event.KVMoved) {
	m.kvMoves.WithLabelValues(e.Outcome).Inc()
	m.kvMovedBytes.WithLabelValues("in").Add(float64(e.Bytes))
	m.kvMoveSeconds.WithLabelValues().Observe(e.Seconds)
	if e.Outcome == xfer.PullComplete.String() && e.Estimate > 0 {
		way := scheduler.Fetched
		if e.Made {
			way = scheduler.Remote
		}
		if e.Layers > 0 {
			way = scheduler.Shared
		}
		m.kvMoveError.WithLabelValues(string(way)).Observe(e.Seconds / e.Estimate)
	}
}

// BlockSent counts blocks that another node got.
func (m *Metrics) BlockSent(_ int, bytes int64) {
	m.kvMovedBytes.WithLabelValues("out").Add(float64(bytes))
}

// ObserveEstimateError records by how much a placement misjudged the time to the first token.
func (m *Metrics) ObserveEstimateError(seconds float64) {
	m.estimateError.WithLabelValues().Observe(seconds)
}

// Served counts a sequence that an engine of this node decoded, for whomever.
func (m *Metrics) Served(model string) { m.enginesServed.WithLabelValues(model).Inc() }

func (m *Metrics) requestFinished(e event.RequestFinished) {
	m.requests.WithLabelValues(e.Endpoint, e.Model, e.Outcome).Inc()
	m.duration.WithLabelValues(e.Endpoint).Observe(e.Seconds)
	if e.PromptTokens == 0 {
		return
	}
	m.promptTokens.WithLabelValues(e.Model).Observe(float64(e.PromptTokens))
	m.cachedTokens.WithLabelValues(e.Model).Add(float64(e.CachedTokens))
	m.answerTokens.WithLabelValues(e.Model).Observe(float64(e.CompletionTokens))
	if e.TTFT > 0 {
		m.ttft.WithLabelValues(e.Model).Observe(e.TTFT)
	}
	m.itl.add(e.Model, e.Intervals)
}

// Write encodes all metrics in the Prometheus text format.
func (m *Metrics) Write(w io.Writer) error {
	families, err := m.registry.Gather()
	if err != nil {
		return err
	}
	enc := expfmt.NewEncoder(w, expfmt.NewFormat(expfmt.TypeTextPlain))
	for _, f := range families {
		if err := enc.Encode(f); err != nil {
			return err
		}
	}
	return nil
}

// EngineSample is the state of one model's engine at scrape time. Counters of
// unloaded engines are kept by the node, so that no counter goes down.
type EngineSample struct {
	model                      string
	running, queued            int
	kvUsed, kvCells, resident  int
	computed, generated, steps int64
	encoderRuns                int64
	drafted, accepted          int64
}

// engineCollector reads the engines when it is scraped: gauges are true at that
// moment instead of at the last change.
type engineCollector struct {
	source                                                  func() []EngineSample
	running, queued, usage, resident, computed, made, steps *prometheus.Desc
	encoderRuns, drafted, accepted                          *prometheus.Desc
}

func newEngineCollector(source func() []EngineSample) *engineCollector {
	desc := func(name, help string) *prometheus.Desc {
		return prometheus.NewDesc(name, help, []string{"model"}, nil)
	}
	return &engineCollector{source: source,
		running:  desc("tandem_running_requests", "Requests holding a slot."),
		queued:   desc("tandem_queued_requests", "Requests waiting for a slot."),
		usage:    desc("tandem_kv_usage_ratio", "Fraction of the KV cache used by running requests."),
		resident: desc("tandem_kv_resident_tokens", "Tokens resident in the engine's KV cache for reuse."),
		computed: desc("tandem_prompt_tokens_computed_total", "Prompt tokens prefilled by the engine."),
		made:     desc("tandem_generated_tokens_total", "Tokens generated by the engine."),
		steps:    desc("tandem_engine_steps_total", "Engine steps (batches) executed."),

		encoderRuns: desc("tandem_vision_encoder_runs_total", "Image tiles that the vision encoder computed."),
		drafted:     desc("tandem_draft_tokens_total", "Draft tokens verified by speculative decoding."),
		accepted:    desc("tandem_draft_tokens_accepted_total", "Draft tokens that became output."),
	}
}

// Describe implements prometheus.Collector.
func (c *engineCollector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{c.running, c.queued, c.usage, c.resident, c.computed, c.made, c.steps, c.encoderRuns, c.drafted, c.accepted} {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (c *engineCollector) Collect(ch chan<- prometheus.Metric) {
	for _, s := range c.source() {
		gauge := func(d *prometheus.Desc, v float64) {
			ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, s.model)
		}
		count := func(d *prometheus.Desc, v int64) {
			ch <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(v), s.model)
		}
		gauge(c.running, float64(s.running))
		gauge(c.queued, float64(s.queued))
		gauge(c.usage, float64(s.kvUsed)/float64(max(s.kvCells, 1)))
		gauge(c.resident, float64(s.resident))
		count(c.computed, s.computed)
		count(c.made, s.generated)
		count(c.steps, s.steps)
		count(c.encoderRuns, s.encoderRuns)
		count(c.drafted, s.drafted)
		count(c.accepted, s.accepted)
	}
}

// intervalCollector sums the histograms that the API makes of every request, so
// that a token costs no registry lookup.
type intervalCollector struct {
	desc *prometheus.Desc

	mu struct {
		sync.Mutex
		byModel map[string]*intervalSum
	}
}

type intervalSum struct {
	buckets []uint64 // not cumulative; the last has no bound
	seconds float64
}

func newIntervalCollector(name, help string) *intervalCollector {
	c := &intervalCollector{desc: prometheus.NewDesc(name, help, []string{"model"}, nil)}
	c.mu.byModel = map[string]*intervalSum{}
	return c
}

func (c *intervalCollector) add(model string, h contract.Intervals) {
	c.mu.Lock()
	defer c.mu.Unlock()
	sum := c.mu.byModel[model]
	if sum == nil {
		sum = &intervalSum{buckets: make([]uint64, len(h.Count))}
		c.mu.byModel[model] = sum
	}
	for i, n := range h.Count {
		sum.buckets[i] += uint64(n)
	}
	sum.seconds += h.Sum.Seconds()
}

// Describe implements prometheus.Collector.
func (c *intervalCollector) Describe(ch chan<- *prometheus.Desc) { ch <- c.desc }

// Collect implements prometheus.Collector.
func (c *intervalCollector) Collect(ch chan<- prometheus.Metric) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for model, sum := range c.mu.byModel {
		buckets, total := map[float64]uint64{}, uint64(0)
		for i, bound := range contract.IntervalBounds() {
			total += sum.buckets[i]
			buckets[bound.Seconds()] = total
		}
		total += sum.buckets[len(sum.buckets)-1]
		ch <- prometheus.MustNewConstHistogram(c.desc, total, sum.seconds, buckets, model)
	}
}

// Plus adds the counters of one engine and takes its gauges.
func (s EngineSample) Plus(model string, st engine.Stats) EngineSample {
	return EngineSample{model: model, running: st.Running, queued: st.Queued, kvUsed: st.KVTokens, kvCells: st.KVCells, resident: st.Resident,
		computed: s.computed + st.Computed, generated: s.generated + st.Generated, steps: s.steps + st.Steps, encoderRuns: s.encoderRuns + st.EncoderRuns,
		drafted: s.drafted + st.Drafted, accepted: s.accepted + st.Accepted}
}

// Idle is the sample of an engine that was unloaded: its counters stay.
func (s EngineSample) Idle() EngineSample {
	s.running, s.queued, s.kvUsed, s.resident = 0, 0, 0, 0
	return s
}
