package scheduler

import (
	"fmt"
	"time"

	"tandem/cluster/member"
	"tandem/internal/reason"
	"tandem/internal/sharing"
	"tandem/kvstore/block"
)

// Figure is something that was measured, and when. Value 0 or less: never.
type Figure struct {
	Value float64
	Age   time.Duration
}

// State is what this node knows of all nodes, itself included, at one moment.
type State struct {
	Entry     member.ID // this node: requests come in here
	Nodes     []Node
	Links     []Link
	Transfers bool // nodes can move KV between each other
	Disagg    Disagg
	Tuning    Tuning
	ordered   bool // Nodes are known to be in the order of their ids
}

// Node is what is known of one node.
type Node struct {
	ID     member.ID
	Name   string
	State  member.State
	Role   member.Role
	Fixed  bool    // Role is its owner's word: a wall, where a planned one is a preference
	Models []Model // that of the request, and others that compute there, in any order
	Mark   Mark
	// GoodAge is since its last good sign: a load report, or an answer. It clears
	// marks that are older.
	GoodAge time.Duration
	// PrefixBytes is the most KV of one prompt that its prefix cache takes, and so the most
	// that it can prefill for another node. 0: no limit; negative: it has no cache.
	PrefixBytes int64
	Memory      Memory
	// Paused says why or until when a draining node is paused; "": it is not.
	Paused string
	// WakeMs is how long a Sleeping node takes to wake.
	WakeMs float64
	// Upstream marks another inference server, whose cached tokens are a prediction.
	Upstream bool
}

// Model is a model on a node, with what was measured of it there.
type Model struct {
	Name  string
	Ready bool // it has answered a self test, or it can be loaded at once
	// LoadMs is what loading it costs before the first token, if it is not resident.
	LoadMs float64
	// Loading says that a load has begun, of which LoadMs remains.
	Loading bool
	// Evicts are the residents of its node that loading it would displace.
	Evicts []Occupant
	// Crowded says that it can be loaded only after another one that is in use there has
	// ended.
	Crowded bool
	// GPUTaken says that another program, such as a game, holds the GPU memory that its rates assume.
	GPUTaken bool
	Faults   Faults
	// PromptFaults are those of prompts that it was to compute for other nodes.
	PromptFaults Faults
	Context      int // most tokens of a request; 0: not known
	Slots        int // requests that it runs at once
	// SharesKV says that its slots share a pool, which would admit a prompt of KVFree tokens now.
	SharesKV bool
	KVFree   int

	Running  int // requests in a slot
	Queued   int // requests that wait for one
	QueueMax int // more are refused; 0: not known
	Waiting  int // prompt tokens of both that are not computed yet
	Active   int // tokens whose KV running requests use
	LoadAge  time.Duration
	// Sent and SentTokens are requests, and their tokens to compute, that this node
	// gave to it since that report; see Ledger.
	Sent, SentTokens int
	Routed           Routed

	PrefillRate Figure // prompt tokens/s, short contexts
	// PrefillContext is the context at which a token takes twice as long to compute
	// as in a short one; 0: not known.
	PrefillContext float64
	Decode         []Pace // by streams, ascending
	DecodeAge      time.Duration
	// DecodeContext is the context at which a token takes twice as long as Decode says;
	// 0: not known.
	DecodeContext float64
	SlotMs        Figure // time that a request keeps a slot
	RAMRate       Figure // bytes/s from its memory into its engine
	DiskRate      Figure // bytes/s from its disk into its engine
	// KV names how its KV blocks are made: nodes where that differs cannot use each other's.
	// Zero: not known.
	KV block.Fingerprint
	// Sharing is zero unless it is loaded and can share a prefill.
	Sharing sharing.Engine
}

// Pace is how long a token takes each of some streams.
type Pace struct {
	Streams int
	Ms      float64
}

// Link is the way between two nodes, in either direction.
type Link struct {
	A, B    member.ID
	Goodput Figure // bytes/s
	RTTMs   Figure
}

// MarkKind is what went wrong with a node.
type MarkKind uint8

// The kinds. Refused: it could not be reached, or said that it does not serve. Failed:
// a request broke there. Full: it said that its queue is full.
const (
	NoMark MarkKind = iota
	Refused
	Failed
	Full
)

func (k MarkKind) String() string {
	switch k {
	case Refused:
		return "was unreachable"
	case Failed:
		return "failed a request"
	case Full:
		return "reported a full queue"
	}
	return "no mark"
}

// Mark keeps requests from a node for a term. It ends by itself, and with the first
// good sign that is younger.
type Mark struct {
	Kind MarkKind
	Age  time.Duration
	Term time.Duration
}

// left is how long a mark still counts.
func (n *Node) left() time.Duration {
	if n.Mark.Kind == NoMark || n.GoodAge < n.Mark.Age {
		return 0
	}
	return max(0, n.Mark.Term-n.Mark.Age)
}

// Faults are requests for a model that failed on a node, one after the other: it could
// not be loaded, or computing broke. Other nodes get what comes until a pause is over that
// doubles with each.
type Faults struct {
	Count int
	Age   time.Duration // of the last one
}

// Pauses after faults.
const (
	faultPause    = 5 * time.Second
	faultPauseMax = 10 * time.Minute
)

// left is how long the pause still lasts.
func (f Faults) left() time.Duration {
	if f.Count <= 0 {
		return 0
	}
	pause := faultPauseMax
	if f.Count < 8 {
		pause = min(pause, faultPause<<(f.Count-1))
	}
	return max(0, pause-f.Age)
}

// Paused tells whether a node gets none of what others can answer.
func (f Faults) Paused() bool { return f.left() > 0 }

func (f Faults) String() string {
	times := "a request"
	if f.Count > 1 {
		times = fmt.Sprintf("%d requests in a row", f.Count)
	}
	return fmt.Sprintf("failed %s %s ago, paused for %s", times, duration(f.Age), duration(f.left()))
}

// Request is what has to be placed.
type Request struct {
	Model         string
	Tokens        int // of the prompt
	BlockTokens   int
	BytesPerToken int // of KV
	StateBytes    int // of recurrent state, which moves once with any prefix
	Expected      int // tokens of the answer, as far as can be guessed; 0: 256
	Holdings      []Holding
	// Exclude are nodes that failed this request already.
	Exclude []member.ID
	Begun   bool   // it cannot come again later: it was accepted before, or has no answer to write
	Number  uint64 // counts the requests of this node, for round-robin
	Seed    uint64 // decides between equals
	// Pooled marks inputs to embed or rerank. Tokens are those of all inputs together, and
	// there is no response. They go to a node that has the model loaded, if one can take them.
	Pooled bool
	// Keyed marks the request of an API key. A full queue still has a place for a key with less
	// than its share, which only that node knows, so full nodes are asked for want of others.
	Keyed bool
	Home  *Home // of the model; nil: it has none
	// Job is set for a part of a job on which another node is working already.
	Job *Job
	// Queues corrects the reported load of some nodes. Only the cost policy reads it.
	Queues []Queue
	// Conversation describes the turns before and after this one. Only Place reads it.
	Conversation Conversation
}

// Job is a large request to embed or rerank. It spreads over the nodes that have the model loaded,
// and to others only if the load evicts nothing and is short beside the remaining work.
type Job struct {
	RemainingMs float64 // as measured; 0: not known
}

// jobLoadShare is the longest load that a job asks for, as a share of its remaining time.
const jobLoadShare = 0.2

func (j *Job) mayUse(m *Model) bool {
	return m.resident() || len(m.Evicts) == 0 && !m.Crowded && m.LoadMs <= jobLoadShare*j.RemainingMs
}

// Tuning are the knobs of the cost policy. Zero values mean the default.
type Tuning struct {
	Hysteresis float64 // another node must be better than this one by this share; 0.1
	NoiseMs    float64 // and by this much; 2
	// Stay is by what share prefill or decode must be faster elsewhere for a conversation to leave
	// the node that keeps it. Estimates of two equal nodes may differ by as much. 0.25
	Stay      float64
	LoadStale time.Duration // load reports older than this count as unknown; 5 s
	RateStale time.Duration // rates, too; 24 h: machines change seldom
	LinkStale time.Duration // goodput and RTT, too; 10 min
	ITLMs     float64       // wanted time between tokens; 100
	// DecodeWeight is what a millisecond of decoding counts beside one of waiting for
	// the first token, up to ITLMs; beyond it counts whole. 0.3
	DecodeWeight float64
	// Deprecated: CopyUses and CopyMsMax have no effect. A popular prefix is copied by the recent traffic.
	CopyUses, CopyMsMax float64
	FetchTokens         int // fewer are not fetched from another node; 256
	// RoleShare is by what share work counts more on a node that is planned for other
	// work. 0.25
	RoleShare float64
}

const loadStaleDefault = 5 * time.Second

// DefaultTuning is what zero values of Tuning mean.
func DefaultTuning() Tuning {
	return Tuning{
		Hysteresis: 0.1, NoiseMs: 2, Stay: 0.25, LoadStale: loadStaleDefault, RateStale: 24 * time.Hour, LinkStale: 10 * time.Minute,
		ITLMs: 100, DecodeWeight: 0.3, FetchTokens: 256, RoleShare: 0.25,
	}
}

func (t Tuning) filled() Tuning {
	d := DefaultTuning()
	fill(&t.Hysteresis, d.Hysteresis)
	fill(&t.NoiseMs, d.NoiseMs)
	fill(&t.Stay, d.Stay)
	fill(&t.LoadStale, d.LoadStale)
	fill(&t.RateStale, d.RateStale)
	fill(&t.LinkStale, d.LinkStale)
	fill(&t.ITLMs, d.ITLMs)
	fill(&t.DecodeWeight, d.DecodeWeight)
	fill(&t.FetchTokens, d.FetchTokens)
	fill(&t.RoleShare, d.RoleShare)
	return t
}

func fill[T comparable](value *T, otherwise T) {
	var zero T
	if *value == zero {
		*value = otherwise
	}
}

// Decision says who answers a request.
type Decision struct {
	Node   member.ID
	Source member.ID // who computes most of the prompt
	// Fetch is what Node gets from another node first. Those behind the first, which only
	// Source gives, hold some of the same.
	Fetch []Fetch
	Ways  []Way // how Node could get the prompt's KV, the chosen one first
	// Shares are the possible shared prefills, the best first. Only Source gives them.
	Shares []Share
	// ShortShares are those for which the prompt is too short to pay. They are not among the Ways.
	ShortShares []Share
	// FasterLink is for the caller of Source to fill in, with the function of that name.
	FasterLink LinkGain
	// EstimateMs is until the first token, as expected.
	EstimateMs float64
	// Queued says that all slots of Node are taken. Only the cost policy sets it.
	Queued bool
	// Cached are tokens of the prompt that need not be computed, Compute those that
	// must.
	Cached, Compute int
	// Why explains the choice of Node, and Reason is its text. Source fills in only the texts.
	Why      reason.Reason
	Reason   string
	KVReason string // the clause of Reason that names the KV source, if any
	Policy   string
	// Prefetch is an idle node that would serve the conversation's later turns better. It should cache
	// the prompt in the background, so that one of them can move there. Only the cost policy sets it.
	Prefetch member.ID
	// Neighbours is for the next turn's Conversation.
	Neighbours map[member.ID]float64
	Scores     []Score // of every node that was looked at, by id
}

// Fetch is a plan to get blocks of the prompt from another node.
type Fetch struct {
	From      member.ID
	First     int // place in the chain
	Blocks    int
	Ms        float64 // estimate
	ComputeMs float64 // what computing them on Node would take instead
	Made      bool    // From has to compute them first
	Tokens    int     // of the prompt that it computes then
}

// Score is how a node fared. If Why is not empty it was no candidate; otherwise Cost
// is what the policy compared, and the parts add up to it for the cost policy, in
// milliseconds.
type Score struct {
	Node      member.ID `json:"node"`
	Why       string    `json:"why,omitempty"`
	Cost      float64   `json:"cost"`
	QueueMs   float64   `json:"queue_ms"`
	ForwardMs float64   `json:"forward_ms"`
	FetchMs   float64   `json:"fetch_ms"`
	PrefillMs float64   `json:"prefill_ms"`
	DecodeMs  float64   `json:"decode_ms"`         // its own answer, weighed
	HarmMs    float64   `json:"harm_ms"`           // to answers that run there, weighed
	CopyMs    float64   `json:"copy_ms"`           // taken off, or added, to spread a beginning that many share
	RoleMs    float64   `json:"role_ms,omitempty"` // because it is planned for prompts of others
	// OthersMs is what other models that compute there take from this request, and it from
	// their answers.
	OthersMs float64 `json:"others_ms,omitempty"`
	// LaterMs is what the conversation's later turns would lose there.
	LaterMs float64 `json:"later_ms,omitempty"`
	// EvictMs is the weighted reload of what loading the model there would displace, and the loads of
	// the model itself that follow from it.
	EvictMs    float64   `json:"evict_ms,omitempty"`
	Evicts     string    `json:"evicts,omitempty"`
	Cached     int       `json:"cached_tokens"`
	Guessed    bool      `json:"guessed,omitempty"` // some figure was unknown
	source     member.ID // who computes most of the prompt
	plans      *plans    // of the node that was chosen
	firstMs    float64
	turnLossMs float64 // of each later turn
	remoteGain float64 // the share of the local prefill's time that source saves
	fromRAM    int
	fromDisk   int
	predicted  int
	loadMs     float64 // of QueueMs
	wakeMs     float64 // likewise
	home       bool    // it keeps the conversation
}

// Busy says that every node that could answer has as much as it takes.
type Busy struct{ RetryAfter time.Duration }

func (e *Busy) Error() string {
	return fmt.Sprintf("all eligible nodes are at capacity: try again in %d s", seconds(e.RetryAfter))
}

// NotReadyError says that the model is known but no node can answer with it now.
type NotReadyError struct {
	Model      string
	Why        string // of the nodes that have it
	RetryAfter time.Duration
}

func (e *NotReadyError) Error() string {
	return fmt.Sprintf("no node can serve model %.64q now (%s): try again in %d s", e.Model, e.Why, seconds(e.RetryAfter))
}

// UnknownModelError says that no node has the model.
type UnknownModelError struct{ Model string }

func (e *UnknownModelError) Error() string {
	return fmt.Sprintf("no node has model %.64q", e.Model)
}

// TooLongError says that the prompt fits no node that could answer.
type TooLongError struct{ Tokens, Max int }

func (e *TooLongError) Error() string {
	return fmt.Sprintf("the prompt has %s tokens; the largest context of a ready node is %s, including one output token",
		number(e.Tokens), number(e.Max))
}

func seconds(d time.Duration) int { return int((d + time.Second - 1) / time.Second) }

// chainTokens is how many prompt tokens the first blocks of a chain stand for. The last
// token is always computed.
func (r *Request) chainTokens(blocks int) int {
	return max(0, min(blocks*r.BlockTokens, r.Tokens-1))
}
