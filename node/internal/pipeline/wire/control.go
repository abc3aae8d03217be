package wire

import (
	"encoding/hex"
	"fmt"

	"tandem/cluster/member"
	"tandem/internal/capacity"
	"tandem/node/engine"
	"tandem/node/models/gguf"
	"tandem/scheduler"
)

// Version of the protocol. All nodes of a pipeline report the same.
const Version = 1

// Services on the peer link.
const (
	ServiceProbe   = "stage/probe"
	ServiceControl = "stage/control"
	ServiceFrames  = "stage/frames"
)

// Limits of control messages.
const (
	CallMax  = 32 << 20 // bytes: a prompt of a million tokens with its grammar
	ReplyMax = 4 << 20  // bytes: a model's description with its chat template

	contextMax = 1 << 20
	slotsMax   = 256
	blockMax   = 1 << 16
)

// Model identifies a model that the head has.
type Model struct {
	Name   string `json:"name"`
	Digest string `json:"digest"`
	Size   int64  `json:"size"`
	Vision bool   `json:"vision,omitempty"` // the head has its projector, so stages prefer the stock engine
	// Sparse asks for stages that cut the graph. Only nodes with reports.StageReport.Sparse get it.
	Sparse bool `json:"sparse,omitempty"`
	MTP    MTP  `json:"mtp,omitzero"`
}

// MTP describes the separate file with a model's multi-token prediction head. Older stages run without it.
type MTP struct {
	Digest      string `json:"digest"`
	Size        int64  `json:"size"`
	WeightBytes int64  `json:"weight_bytes"` // these two are those of layout.MTPGeometry
	RowValues   int    `json:"row_values"`
}

// Check validates a model that a peer named.
func (m Model) Check() error {
	if raw, err := hex.DecodeString(m.Digest); err != nil || len(raw) != 32 {
		return fmt.Errorf("digest %.80q: it must have 64 hexadecimal digits", m.Digest)
	}
	if h := m.MTP; h != (MTP{}) {
		const bytesMax, valuesMax = 1 << 40, 1 << 24
		if min(h.Size, h.WeightBytes) < 0 || max(h.Size, h.WeightBytes) > bytesMax || h.RowValues < 0 || h.RowValues > valuesMax {
			return fmt.Errorf("mtp has %d bytes, %d of weights and %d values in a row; allowed are up to %d bytes and %d values", h.Size, h.WeightBytes, h.RowValues, bytesMax, valuesMax)
		}
		return Model{Digest: h.Digest}.Check()
	}
	return nil
}

// Probe asks a node for its Resources. One that cannot run the model ends the stream with an error.
type Probe struct {
	Model Model        `json:"model"`
	Info  gguf.Summary `json:"info"`
}

// Resources are what a node can give to a stage once its other models are unloaded.
type Resources struct {
	HostBytes int64 `json:"host_bytes"`
	GPUBytes  int64 `json:"gpu_bytes"`
	Speed     Speed `json:"speed"`
	Previous  Plan  `json:"previous"` // the last plan of the model that it took part in
	// Memory is what it holds now; nil from older nodes.
	Memory *scheduler.Memory `json:"memory,omitempty"`
	Engine string            `json:"engine,omitempty"` // the id of its driver for the model
	// DiskBytes is the space for a slice of the model, and at least 1; 0 from older nodes.
	DiskBytes int64 `json:"disk_bytes,omitempty"`
	HasFile   bool  `json:"has_file,omitempty"` // so a sparse stage takes no space
}

// Speed is in the units of scheduler.StageNode.
type Speed = capacity.Speed

// Plan is the stages of a model. Later plans have a higher Generation.
type Plan struct {
	Digest     string              `json:"digest"`
	Generation uint64              `json:"generation"`
	Stages     []scheduler.Stage   `json:"stages"`
	Mode       scheduler.StageMode `json:"mode,omitempty"`   // set for a group, which only nodes with reports.StageReport.Groups join
	Sparse     bool                `json:"sparse,omitempty"` // see Model
	Early      bool                `json:"early,omitempty"`  // it was made during the download, and has not run yet
	// Trial says that it is only measured, and that no node should record it. Older nodes do, so its Generation is 0.
	Trial bool `json:"trial,omitempty"`
}

// Open is the first message of a control stream. The stage replies once when it has reserved
// memory, and again with Loaded. It lives as long as the stream.
type Open struct {
	Session  string    `json:"session"`
	Model    Model     `json:"model"`
	From     int       `json:"from"` // layers [From, To)
	To       int       `json:"to"`
	Previous member.ID `json:"previous"`       // sends the frames: a stage, or the head
	Next     member.ID `json:"next,omitempty"` // "" on the last stage
	Rank     int       `json:"rank,omitempty"` // in a group: its index in Plan.Stages
	// Linger lets the stage keep its layers for a while after the stream, unless it gets Call.Unload.
	Linger bool `json:"linger,omitempty"`
	Settings
}

// Settings are the same on all stages.
type Settings struct {
	Context int    `json:"context"`
	Slots   int    `json:"slots"`
	KVType  string `json:"kv_type"`
	Block   int    `json:"block"` // tokens of a KV block
	Plan    Plan   `json:"plan"`
	// Sequences, if above Slots, asks to let so many share the rows of the slots. The pipeline gets the
	// fewest that a stage grants; an older one grants Slots.
	Sequences int `json:"sequences,omitempty"`
	// Batch asks for a larger micro-batch than usual. The pipeline gets the least that a stage grants.
	Batch int `json:"batch,omitempty"`
	// Compact asks for compact sliding windows. Only nodes with reports.StageReport.Compact get it.
	Compact bool `json:"compact,omitempty"`
	// Rollback replaces that of a sparse stage's own node, because llama.cpp divides a step by it.
	Rollback int `json:"rollback,omitempty"`
	// ExpertCache asks the stages that can to cache the experts of their CPU on their GPU. Older ones do not.
	ExpertCache bool `json:"expert_cache,omitempty"`
	// Finishing asks a paused node to run the stage, for a response that has begun.
	Finishing bool `json:"finishing,omitempty"`
}

// Check validates everything but the layers, which depend on the model.
func (o *Open) Check() error {
	for _, f := range []struct {
		name        string
		value, high int
	}{{"context", o.Context, contextMax}, {"slots", o.Slots, slotsMax}, {"sequences", max(o.Sequences, 1), slotsMax}, {"block", o.Block, blockMax},
		{"rollback plus 1", o.Rollback + 1, slotsMax},
		{"the number of stages", len(o.Plan.Stages), scheduler.StagesMax}, {"session length", len(o.Session), 64}} {
		if f.value < 1 || f.value > f.high {
			return fmt.Errorf("%s is %d; allowed are 1 to %d", f.name, f.value, f.high)
		}
	}
	if o.Rank < 0 || o.Rank >= len(o.Plan.Stages) || o.Plan.Mode != "" && !o.Plan.Mode.IsGroup() {
		return fmt.Errorf("rank %d in mode %.16q; allowed are 0 to %d in the modes tensor and experts", o.Rank, o.Plan.Mode, len(o.Plan.Stages)-1)
	}
	if _, err := engine.KVBits(o.KVType); err != nil {
		return err
	}
	return o.Model.Check()
}

// Call is a later message of the head. Unload or one of its pointers is set, and it gets one Reply.
type Call struct {
	Handle  uint64   `json:"handle,omitempty"` // names the new sampler or request
	Link    *Link    `json:"link,omitempty"`
	Sampler *Sampler `json:"sampler,omitempty"`
	Request *Request `json:"request,omitempty"`
	Unload  bool     `json:"unload,omitempty"` // withdraws Open.Linger
}

// Link makes a stage connect to the next one, once all are loaded.
type Link struct {
	// Upstream lists the engines of the earlier stages, on whose rounding its KV depends.
	Upstream []string `json:"upstream"`
}

// Sampler holds the arguments of engine.Backend.NewSampler.
type Sampler struct {
	Sampling  engine.Sampling `json:"sampling"`
	Prompt    []engine.Token  `json:"prompt"`
	Generated []engine.Token  `json:"generated"`
}

// Request announces a sequence and looks it up in the prefix cache.
type Request struct {
	Tenant string         `json:"tenant"`
	Tokens []engine.Token `json:"tokens"`
	NoDisk bool           `json:"no_disk,omitempty"`
	// Background marks a background prefill. Only stages that report the capability get one.
	Background bool `json:"background,omitempty"`
	// Check marks a Background request as part of a spot check, during which another one holds the
	// stage idle. Only stages that send Reply.Checked get one.
	Check string `json:"check,omitempty"`
}

// Values of Request.Check.
const (
	CheckRead  = "read"
	CheckSound = "sound" // the cached KV of the tokens has passed
	CheckWrong = "wrong" // it is to be dropped
)

// Reply is a message of a stage. With Progress, Yield or Busy it is a notice and answers no call.
type Reply struct {
	Progress *Progress `json:"progress,omitempty"`
	Yield    string    `json:"yield,omitempty"` // why the pipeline should be unloaded once it is idle
	Busy     bool      `json:"busy,omitempty"`  // its node has other work than the background prefill

	Stopping bool `json:"stopping,omitempty"` // with Yield: its node is, so a spare may take its place

	Checked *int `json:"checked,omitempty"` // the tokens of Cached that need no spot check

	Fault   *Fault  `json:"fault,omitempty"`
	Loaded  *Loaded `json:"loaded,omitempty"`
	NoCache string  `json:"no_cache,omitempty"` // to Link: why the stage has no prefix cache
	Cached  int     `json:"cached,omitempty"`   // to Request: tokens that it can restore
}

// Progress counts the bytes of a stage's layers while they are fetched.
type Progress struct {
	Completed int64 `json:"completed"`
	Total     int64 `json:"total"`
}

// Loaded describes a stage that is ready.
type Loaded struct {
	Info        engine.Info `json:"info"`
	WeightBytes int64       `json:"weight_bytes"`
	MemoryBytes int64       `json:"memory_bytes"`
	// PassesPredict is false for older stages, which drop Frame.Predict.
	PassesPredict bool `json:"passes_predict,omitempty"`
	// ExpertCache is that of contract.Stage.
	ExpertCache string `json:"expert_cache,omitempty"`
	// Lingers is false for older stages, which do not know Call.Unload.
	Lingers bool `json:"lingers,omitempty"`
}

// Attach is the first message of a frame stream.
type Attach struct {
	Session string `json:"session"`
	Output  bool   `json:"output,omitempty"` // the head asks the last stage for its frames
	Sums    bool   `json:"sums,omitempty"`   // a rank connects to a later one
}
