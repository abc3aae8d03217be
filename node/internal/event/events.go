// Package event defines the typed events of a node, and the hub that delivers them to the
// log, the metrics and /admin/events.
package event

import (
	"log/slog"

	"tandem/internal/reason"
	"tandem/internal/story"
	"tandem/kvstore"
	"tandem/node/internal/contract"
)

// An Event is something that happened on this node, typed: the log, the metrics
// and /admin/events all listen to the same ones, so they cannot disagree.
type Event interface {
	kind() string // name in the log and on /admin/events; a closed set
	level() slog.Level
}

type (
	// ModelLoading comes before a model file is opened.
	ModelLoading struct {
		Model       string `json:"model"`
		MemoryBytes int64  `json:"memory_bytes"`
		Layers      string `json:"layers,omitempty"` // which go to GPUs, and why

		Context       int   `json:"context"`
		ContextLimit  int   `json:"context_limit"` // the longest context after a reload
		Slots         int   `json:"slots"`
		CPUExperts    int   `json:"cpu_experts,omitempty"` // layers whose experts stay on the CPU
		MicroBatch    int   `json:"micro_batch,omitempty"`
		Unmapped      bool  `json:"unmapped,omitempty"`
		LockedBytes   int64 `json:"locked_bytes,omitempty"`
		ExpertCache   int64 `json:"expert_cache_bytes,omitempty"`
		CompactWindow bool  `json:"compact_window,omitempty"`
		KVRAMBytes    int64 `json:"kv_ram_bytes"`
		KVDiskBytes   int64 `json:"kv_disk_bytes"`
	}
	// ModelLoaded comes when a model can answer.
	ModelLoaded struct {
		Model   string  `json:"model"`
		Seconds float64 `json:"seconds"`
		Device  string  `json:"device"`
		Context int     `json:"context"`
		Slots   int     `json:"slots"`
	}
	// ModelUnloaded comes after a model's memory was freed.
	ModelUnloaded struct {
		Model  string `json:"model"`
		Reason string `json:"reason"`
	}
	// ModelFailed comes when a model could not be loaded.
	ModelFailed struct {
		Model string `json:"model"`
		Error string `json:"error"`
	}
	// RequestPlaced comes when a request was admitted and cannot be refused any
	// more.
	RequestPlaced struct {
		ID           string `json:"id"`
		Model        string `json:"model"`
		PromptTokens int    `json:"prompt_tokens"`
		Choices      int    `json:"choices"`
		Decode       string `json:"decode"`
		Forwarded    bool   `json:"forwarded,omitempty"` // to another node
		Prefill      string `json:"prefill"`
		Reason       string `json:"reason"`
		// Scores are of all nodes that could have answered, this one included.
		Scores []PlaceScore `json:"scores,omitempty"`
		// Pipeline is set if the model is split across nodes.
		Pipeline *contract.Pipeline `json:"pipeline,omitempty"`

		Why         *reason.Reason `json:"-"` // from which Reason is printed
		BlockTokens int            `json:"-"` // for the timeline only
		Blocks      []string       `json:"-"`
	}
	// RequestMoved comes when the node that computed a request was lost, or gave it up,
	// and another one goes on with it.
	RequestMoved struct {
		ID       string             `json:"id"`
		Model    string             `json:"model"`
		From     string             `json:"from"`
		To       string             `json:"to"`
		Pipeline *contract.Pipeline `json:"pipeline,omitempty"` // that continues it
		Tokens   int                `json:"tokens"`             // that had been generated
		Reason   string             `json:"reason"`
	}
	// KVWayChosen comes when a node that answers had a choice of how to get the KV of a
	// prompt; the way that was chosen is the first.
	KVWayChosen struct {
		ID           string  `json:"id"`
		Model        string  `json:"model"`
		PromptTokens int     `json:"prompt_tokens"`
		Ways         []KVWay `json:"ways"`
		Reason       string  `json:"reason"`
	}
	// KVMoved comes when blocks were got from another node, or should have been: one for
	// each node that was asked.
	KVMoved struct {
		ID        string  `json:"id"`
		Model     string  `json:"model"`
		From      string  `json:"from"`
		Made      bool    `json:"made,omitempty"`   // computed for this request
		Layers    int     `json:"layers,omitempty"` // that From computed in a shared prefill
		Transport string  `json:"transport,omitempty"`
		Wanted    int     `json:"wanted"` // blocks that it was asked for
		Blocks    int     `json:"blocks"` // that came and can be used
		Bytes     int64   `json:"bytes"`
		First     float64 `json:"first_seconds"`    // until the first block was there, whoever gave it
		Seconds   float64 `json:"seconds"`          // until all ended
		Estimate  float64 `json:"estimate_seconds"` // for all
		Outcome   string  `json:"outcome"`          // xfer.Outcome: complete, or why not all came
		Error     string  `json:"error,omitempty"`
	}
	// RequestRefused comes when a node did not take a request, which others are asked
	// to take then.
	RequestRefused struct {
		Node   string `json:"node"`
		Reason string `json:"reason"`
	}
	// MemberChanged comes when a node joins, changes its role or state, or goes.
	MemberChanged struct {
		ID    string `json:"id"`
		Name  string `json:"name"`
		State string `json:"state"`
		Role  string `json:"role"`
	}
	// LeaderChanged comes when another node leads, or none has for some seconds: then
	// nothing can be agreed on, and requests are answered as before.
	LeaderChanged struct {
		Leader string `json:"leader"` // id; "" is none
		Name   string `json:"name,omitempty"`
		Quorum bool   `json:"quorum"`
		Reason string `json:"reason,omitempty"`
	}
	// RequestFinished comes once for every request that was decoded, also for
	// those that were refused.
	RequestFinished struct {
		ID               string  `json:"id"`
		Endpoint         string  `json:"endpoint"`
		Model            string  `json:"model"`
		Outcome          string  `json:"outcome"`
		Status           int     `json:"status"`
		Error            string  `json:"error_code,omitempty"`
		PromptTokens     int     `json:"prompt_tokens"`
		CachedTokens     int     `json:"cached_tokens"`
		CompletionTokens int     `json:"completion_tokens"`
		DraftTokens      int     `json:"draft_tokens,omitempty"`
		AcceptedTokens   int     `json:"draft_tokens_accepted,omitempty"`
		OverruledTokens  int     `json:"overruled_tokens,omitempty"`
		TTFT             float64 `json:"ttft_seconds"`
		Seconds          float64 `json:"seconds"`
		// Load, Queue, Prefill and Decode are parts of Seconds, as the node that answered
		// measured them; 0: it did not come to that.
		Load    float64 `json:"load_seconds"`
		Queue   float64 `json:"queue_seconds"` // until the first step; blocks that are fetched come in it
		Prefill float64 `json:"prefill_seconds"`
		Decode  float64 `json:"decode_seconds"`

		Warning string `json:"warning,omitempty"` // the value of X-Tandem-Warning

		App     string        `json:"app,omitempty"` // from its User-Agent
		Refused story.Refusal `json:"refused,omitzero"`

		// Node began the request. Reason is set for embedding and rerank requests, which have no
		// RequestPlaced.
		Node   string `json:"decode,omitempty"`
		Reason string `json:"reason,omitempty"`

		Intervals contract.Intervals `json:"-"` // between its tokens; for the metrics only

		// For the timeline only.
		Why         *reason.Reason   `json:"-"`
		Key         string           `json:"-"`
		Saved       contract.Savings `json:"-"`
		Split       *contract.Split  `json:"-"`
		NoDiskCache bool             `json:"-"`
	}
	// RequestParked comes when a request lost its slot to one that waits because its
	// client does not read; it goes on when it is read.
	RequestParked struct {
		ID     string `json:"id"`
		Model  string `json:"model"`
		Tokens int    `json:"tokens"`
	}
	// RequestYielded comes when a long request gave its slot to one with a higher priority or a
	// smaller share; it continues from the prefix cache.
	RequestYielded struct {
		ID     string `json:"id"`
		Model  string `json:"model"`
		Tokens int    `json:"tokens"`
	}
	// BackgroundPrefilled comes when an attempt to prefill a conversation's next turn has ended.
	BackgroundPrefilled struct {
		Model   string `json:"model"`
		Tokens  int    `json:"tokens"`  // that it computed
		Outcome string `json:"outcome"` // complete, yielded, failed
	}
	// PrefixMissed comes before the end of a request that diverged from its conversation's earlier prompt.
	PrefixMissed struct {
		ID     string `json:"id"`
		Reason string `json:"reason"`
	}
	// EngineRetried comes when an engine error hit a request, which is computed once
	// more.
	EngineRetried struct {
		ID    string `json:"id"`
		Model string `json:"model"`
		Error string `json:"error"`
	}
	// KVReady comes after a model was loaded and says how its KV is kept, or why it
	// is not.
	KVReady struct {
		Model       string `json:"model"`
		BlockTokens int    `json:"block_tokens"`
		BlockBytes  int    `json:"block_bytes"`
		Reason      string `json:"reason,omitempty"` // why nothing is kept
	}
	// KVFailed comes when an engine could not copy, export or import rows of a
	// request; they are computed instead.
	KVFailed struct {
		ID    string `json:"id"`
		Model string `json:"model"`
		Error string `json:"error"`
	}
	// KVChecked comes when a restored prompt was computed once more, in a spot check or for --kv-check.
	KVChecked struct {
		Model             string  `json:"model"`
		PromptTokens      int     `json:"prompt_tokens"`
		RestoredTokens    int     `json:"restored_tokens"`
		LargestDifference float64 `json:"largest_difference"` // of a log-probability
		Equal             bool    `json:"equal"`              // it has passed
		Divergence        float64 `json:"divergence"`
	}
	// KVTier comes when something happens to the tiers of kept blocks.
	KVTier struct {
		What   string        `json:"what"` // damaged, lost, disk_failed, disk_resumed, closed
		Detail kvstore.Event `json:"detail"`
	}
	// PlanMade comes on the leader when the nodes have agreed on roles, or when its planner
	// only advises them.
	PlanMade struct {
		Epoch    uint64            `json:"epoch,omitempty"`
		Advice   bool              `json:"advice,omitempty"` // it was not proposed
		Roles    map[string]string `json:"roles"`            // by name of the node; others are hybrid
		Rollback bool              `json:"rollback,omitempty"`
		Reason   string            `json:"reason"`
		TTFTMs   float64           `json:"ttft_ms"` // forecast
		ITLMs    float64           `json:"itl_ms"`  // forecast
	}
	// RoleDraining comes when a node begins to finish what it has before it takes a role;
	// Left counts that.
	RoleDraining struct {
		From   string `json:"from"`
		To     string `json:"to"`
		Left   int    `json:"left"`
		Reason string `json:"reason"`
	}
	// RoleTaken comes when it has taken it; Left counts requests of its old part that go
	// on beside it because they took too long.
	RoleTaken struct {
		From    string  `json:"from"`
		To      string  `json:"to"`
		Seconds float64 `json:"seconds"`
		Left    int     `json:"left"`
		Reason  string  `json:"reason"`
	}
	// SelfMeasured comes when the self-benchmark of a model has ended. Rates are in
	// tokens and bytes per second; 0 is unknown.
	SelfMeasured struct {
		Model          string  `json:"model"`
		Seconds        float64 `json:"seconds"`
		PrefillRate    float64 `json:"prefill_tokens_per_second"`
		PrefillDoubles float64 `json:"prefill_doubles,omitempty"` // position at which a token takes twice as long
		DecodeRate     float64 `json:"decode_tokens_per_second"`  // of one stream
		ImportRate     float64 `json:"import_bytes_per_second,omitempty"`
		ExportRate     float64 `json:"export_bytes_per_second,omitempty"`
	}
	// PullFinished comes when a download ended; Error is "" if it is complete.
	PullFinished struct {
		Ref   string `json:"ref"`
		Bytes int64  `json:"bytes"`
		Error string `json:"error,omitempty"`
	}
	// Ready comes when the node begins or ceases to be able to answer.
	Ready struct {
		Ready  bool   `json:"ready"`
		Reason string `json:"reason,omitempty"`
	}
)

// PlaceScore is what a request would have cost on one node, as expected when it was
// placed.
type PlaceScore struct {
	Node    string  `json:"node"`    // its name
	Seconds float64 `json:"seconds"` // until the first token; 0: the policy does not look at time
	// Queue, Fetch and Prefill are parts of it.
	Queue   float64 `json:"queue_seconds"`
	Fetch   float64 `json:"fetch_seconds"`
	Prefill float64 `json:"prefill_seconds"`
	Cached  int     `json:"cached_tokens"`
	Why     string  `json:"why,omitempty"` // it was no candidate
	// Cost is what the policy cost compared: the sum of Queue, Fetch, Prefill and the terms below.
	// scheduler/cost.go explains them. It is 0 under other policies.
	Cost    float64 `json:"cost_seconds,omitempty"`
	Forward float64 `json:"forward_seconds,omitempty"`
	Decode  float64 `json:"decode_seconds,omitempty"`
	Later   float64 `json:"later_seconds,omitempty"`
	Harm    float64 `json:"harm_seconds,omitempty"`
	Others  float64 `json:"others_seconds,omitempty"`
	Evict   float64 `json:"evict_seconds,omitempty"`
	Copy    float64 `json:"copy_seconds,omitempty"`
	Role    float64 `json:"role_seconds,omitempty"`
}

// KVWay is how a node could get the KV of a prompt: "local", "fetched" from a node that
// has it, "remote" from one that computes it; and in how long, as expected.
type KVWay struct {
	Kind    string  `json:"kind"`
	From    string  `json:"from,omitempty"`
	Seconds float64 `json:"seconds"`
}

func (ModelLoading) kind() string    { return "model_loading" }
func (ModelLoaded) kind() string     { return "model_loaded" }
func (ModelUnloaded) kind() string   { return "model_unloaded" }
func (ModelFailed) kind() string     { return "model_failed" }
func (RequestPlaced) kind() string   { return "request_placed" }
func (RequestMoved) kind() string    { return "request_moved" }
func (KVWayChosen) kind() string     { return "kv_way_chosen" }
func (KVMoved) kind() string         { return "kv_moved" }
func (RequestRefused) kind() string  { return "request_refused" }
func (MemberChanged) kind() string   { return "member_changed" }
func (LeaderChanged) kind() string   { return "leader_changed" }
func (RequestFinished) kind() string { return "request_finished" }
func (RequestParked) kind() string   { return "request_parked" }
func (RequestYielded) kind() string  { return "request_yielded" }
func (EngineRetried) kind() string   { return "engine_retried" }
func (KVReady) kind() string         { return "kv_ready" }
func (KVFailed) kind() string        { return "kv_failed" }
func (KVChecked) kind() string       { return "kv_checked" }
func (KVTier) kind() string          { return "kv_tier" }
func (PlanMade) kind() string        { return "plan_made" }
func (RoleDraining) kind() string    { return "role_draining" }
func (RoleTaken) kind() string       { return "role_taken" }
func (SelfMeasured) kind() string    { return "self_measured" }
func (PullFinished) kind() string    { return "pull_finished" }
func (Ready) kind() string           { return "ready" }

func (ModelLoading) level() slog.Level    { return slog.LevelInfo }
func (ModelLoaded) level() slog.Level     { return slog.LevelInfo }
func (ModelUnloaded) level() slog.Level   { return slog.LevelInfo }
func (ModelFailed) level() slog.Level     { return slog.LevelError }
func (RequestPlaced) level() slog.Level   { return slog.LevelDebug }
func (RequestMoved) level() slog.Level    { return slog.LevelWarn }
func (KVWayChosen) level() slog.Level     { return slog.LevelDebug }
func (KVMoved) level() slog.Level         { return slog.LevelInfo }
func (RequestRefused) level() slog.Level  { return slog.LevelWarn }
func (MemberChanged) level() slog.Level   { return slog.LevelInfo }
func (RequestFinished) level() slog.Level { return slog.LevelInfo }
func (RequestParked) level() slog.Level   { return slog.LevelWarn }
func (RequestYielded) level() slog.Level  { return slog.LevelInfo }
func (EngineRetried) level() slog.Level   { return slog.LevelError }
func (KVReady) level() slog.Level         { return slog.LevelInfo }
func (KVFailed) level() slog.Level        { return slog.LevelWarn }
func (e LeaderChanged) level() slog.Level {
	if !e.Quorum {
		return slog.LevelWarn
	}
	return slog.LevelInfo
}
func (e KVChecked) level() slog.Level {
	if !e.Equal {
		return slog.LevelError
	}
	return slog.LevelInfo
}
func (KVTier) level() slog.Level       { return slog.LevelDebug } // the store logs it
func (PlanMade) level() slog.Level     { return slog.LevelInfo }
func (RoleDraining) level() slog.Level { return slog.LevelInfo }
func (RoleTaken) level() slog.Level    { return slog.LevelInfo }
func (SelfMeasured) level() slog.Level { return slog.LevelInfo }
func (Ready) level() slog.Level        { return slog.LevelInfo }
func (e PullFinished) level() slog.Level {
	if e.Error != "" {
		return slog.LevelWarn
	}
	return slog.LevelInfo
}

func (PrefixMissed) kind() string             { return "prefix_missed" }
func (PrefixMissed) level() slog.Level        { return slog.LevelDebug }
func (BackgroundPrefilled) kind() string      { return "background_prefilled" }
func (BackgroundPrefilled) level() slog.Level { return slog.LevelDebug }
