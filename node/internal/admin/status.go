package admin

import (
	"fmt"
	"strings"
	"time"

	"tandem/internal/netpath"
	"tandem/kvstore"
	"tandem/node/engine"
	"tandem/node/internal/contract"
	"tandem/node/internal/fleet"
	"tandem/node/internal/kvtransfer"
	"tandem/node/internal/planner"
	"tandem/node/internal/runner"
	"tandem/node/internal/selfbench"
	"tandem/node/internal/upstream"
)

// Status is what /admin/status shows. Fields are added, never renamed.
type Status struct {
	Node struct {
		ID            string  `json:"id"`
		Name          string  `json:"name"`
		Role          string  `json:"role"`
		Version       string  `json:"version"`
		Ready         bool    `json:"ready"`
		Reason        string  `json:"reason,omitempty"` // why it is not ready
		UptimeSeconds float64 `json:"uptime_seconds"`
	} `json:"node"`
	Cluster struct {
		ID       string         `json:"id"`
		Leader   string         `json:"leader"`
		Voters   []string       `json:"voters"`
		Quorum   bool           `json:"quorum"`
		Reason   string         `json:"reason,omitempty"` // why there is no quorum
		Changes  uint64         `json:"changes"`          // rises with each change that was agreed on, settings among them
		Members  []fleet.Member `json:"members"`
		Problems []string       `json:"problems,omitempty"` // sentences for people
		Links    []PeerLink     `json:"links,omitempty"`
	} `json:"cluster"`
	Requests struct {
		Running int `json:"running"`
		Queued  int `json:"queued"`
	} `json:"requests"`
	KV struct {
		BlocksHeld   int                    `json:"blocks_held"` // in use by requests; kept prefixes are not counted
		RAMBytes     int64                  `json:"ram_bytes"`
		DiskBytes    int64                  `json:"disk_bytes"`
		RAMReady     int64                  `json:"ram_ready_bytes"` // memory for blocks that the system has given
		TokensSpared int64                  `json:"tokens_spared"`   // restored instead of computed, since the start
		RAM          kvstore.TierStats      `json:"ram"`
		Disk         kvstore.TierStats      `json:"disk"`
		Queue        kvstore.QueueStats     `json:"queue"`
		RDMA         *kvtransfer.RDMAStatus `json:"rdma,omitempty"` // nil: it is off
	} `json:"kv"`
	Planner      planner.PlannerStatus `json:"planner"`
	Reservations int                   `json:"reservations"` // prompts that are computed, and blocks that are lent, for other nodes
	Goroutines   int                   `json:"goroutines"`
	OpenStreams  int                   `json:"open_streams"`
	Models       []ModelStatus         `json:"models"`
	Getting      []ModelGetting        `json:"getting,omitempty"`
	Devices      []engine.Device       `json:"devices"`
	// Disk is the size of the models that this node stores, and the space beside them.
	Disk struct {
		ModelBytes int64 `json:"model_bytes"`
		FreeBytes  int64 `json:"free_bytes"`
	} `json:"disk"`
	// ResidentBytes is the RAM that the node and its workers take now, as the system counts it; 0: unknown.
	ResidentBytes int64 `json:"resident_bytes"`
	// MemoryBytes is what all loaded models together may take on this machine.
	MemoryBytes int64               `json:"memory_bytes"`
	Warnings    []runner.Warning    `json:"warnings,omitempty"`
	Engine      runner.EngineStatus `json:"engine"`
	// Pipelines are the split models of the whole cluster.
	Pipelines []*contract.Pipeline `json:"pipelines,omitempty"`
	// Pins are the pinned models of the whole cluster.
	Pins []planner.PinStatus `json:"pins,omitempty"`
	// Upstreams are the other inference servers of the whole cluster.
	Upstreams []upstream.Status `json:"upstreams,omitempty"`
	// Away are the copies of models that no node can serve now.
	Away []fleet.AwayStatus `json:"away,omitempty"`
	// Conflicts are the names that stand for different files. Cluster.Problems has them too.
	Conflicts []fleet.ConflictStatus `json:"conflicts,omitempty"`
	// Measuring says that the self-benchmark is running.
	Measuring bool `json:"measuring,omitempty"`
	// TLS is where the HTTPS certificate comes from: "auto" or "files"; "" for plain HTTP.
	TLS string `json:"tls,omitempty"`
}

// PeerLink is the way to another node.
type PeerLink struct {
	ID        string  `json:"id"`
	Transport string  `json:"transport"` // quic, tcp
	Addr      string  `json:"addr"`
	RTTMs     float64 `json:"rtt_ms"`
	// Streams are the open ones by what they are for. Those of the agreement stay open.
	Streams map[string]int `json:"streams"`
	Problem string         `json:"problem,omitempty"` // the last one
	// Since is when the connection was made that new streams take.
	Since time.Time `json:"since,omitzero"`
	// KV are the ways on which KV blocks come from there.
	KV []kvtransfer.BulkWay `json:"kv,omitempty"`
	// RDMADevice says that the peer has one, whether or not it uses it.
	RDMADevice bool `json:"rdma_device,omitempty"`
	// Network carries KV, stages and model copies, such as "10.0.0.0/24 on eth1".
	Network string `json:"network,omitempty"`
	// Paths lists the networks that the two nodes share, if there are several.
	Paths []netpath.Status `json:"paths,omitempty"`
}

// ModelStatus is one loaded model.
type ModelStatus struct {
	Name        string    `json:"name"`
	MemoryBytes int64     `json:"memory_bytes"`
	Expires     time.Time `json:"expires,omitzero"`
	Context     int       `json:"context"`
	Slots       int       `json:"slots"`
	Running     int       `json:"running"`
	Queued      int       `json:"queued"`
	KVTokens    int       `json:"kv_tokens"`
	KVCells     int       `json:"kv_cells"`
	Resident    int       `json:"resident_tokens"`
	Computed    int64     `json:"prompt_tokens_computed"`
	Reused      int64     `json:"prompt_tokens_reused"`
	Restored    int64     `json:"prompt_tokens_restored"` // of those reused, from kept blocks
	Generated   int64     `json:"tokens_generated"`
	KVKept      bool      `json:"kv_kept"`             // blocks of this model are kept
	KVReason    string    `json:"kv_reason,omitempty"` // why they are not
	// Rates are how fast it is here, and what that is based on.
	Rates selfbench.ModelRates `json:"rates"`
	// ContextLimit is the longest context that a request can get, if necessary by a reload.
	ContextLimit int    `json:"context_limit,omitempty"`
	Layout       string `json:"layout,omitempty"` // slots, context and placement in one line
	// DecodeRate and PrefillRate are the planner's prediction, as for a pipeline. Rates has what was measured.
	DecodeRate  float64 `json:"decode_rate,omitempty"`
	PrefillRate float64 `json:"prefill_rate,omitempty"`
	// Reason says why it is not split across nodes, if it could be.
	Reason string `json:"reason,omitempty"`
	// TrialCouldPay says that it has a layout which only `tandem bench --layouts` can rate.
	TrialCouldPay bool `json:"trial_could_pay,omitempty"`

	Speculation runner.Speculation `json:"speculation,omitzero"`

	Engine       string   `json:"engine,omitempty"`
	Capabilities []string `json:"capabilities,omitempty"`
}

// TrialAdvice is one sentence for the first loaded model whose trial could pay; "" if there is none.
func (s *Status) TrialAdvice() string {
	for _, m := range s.Models {
		if m.TrialCouldPay {
			return fmt.Sprintf("A tensor split may decode %s faster on these cards; `tandem bench --layouts %s` measures that.", m.Name, m.Name)
		}
	}
	return ""
}

// Plan is the layout in words, with its speed and its runner-up; "" if neither of these is known.
func (m ModelStatus) Plan() string {
	parts := []string{m.Layout}
	if decode := m.Rates.Decode; len(decode) > 0 && decode[0].Ms > 0 && m.DecodeRate > 0 {
		parts = append(parts, fmt.Sprintf("measured %.1f tokens/s", 1000/decode[0].Ms))
	} else if m.DecodeRate > 0 {
		parts = append(parts, fmt.Sprintf("estimated %.1f tokens/s", m.DecodeRate))
	}
	if _, runnerUp, found := strings.Cut(m.Reason, "; "); found {
		parts = append(parts, runnerUp)
	}
	if len(parts) == 1 {
		return ""
	}
	return strings.Join(parts, "; ")
}

// ModelGetting is a model that a node downloads, or copies from others. Sizes are in
// bytes; 0 is not known yet.
type ModelGetting struct {
	Name      string `json:"name"`
	Status    string `json:"status"`
	Total     int64  `json:"total,omitempty"`
	Completed int64  `json:"completed,omitempty"`
	Pull      bool   `json:"pull,omitempty"` // a client has asked for it, and DELETE /api/pull cancels it
}
