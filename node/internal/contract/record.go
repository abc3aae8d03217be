package contract

import (
	"time"

	"tandem/internal/story"
)

// MaxRecentRequests is the longest list of requests that ended lately.
const MaxRecentRequests = 256

// RequestRecord is what there is to know of one generation or embedding request
// after its end.
type RequestRecord struct {
	ID       string
	Endpoint string // closed set: chat, completions, messages, responses, embeddings, rerank, ollama_chat, ollama_generate, ollama_embed, llama_completion, llama_infill
	Model    string // canonical name; "" if the request was refused before the model was known
	Tenant   string
	Key      string // label of the API key; "": none
	App      string // from its User-Agent
	Outcome  Outcome
	Status   int // of the HTTP answer
	Stream   bool
	Error    string // its code or type, without the message
	Refused  story.Refusal
	Warning  string // the value of X-Tandem-Warning

	PromptTokens     int
	CachedTokens     int
	CompletionTokens int
	DraftTokens      int // see Result
	AcceptedTokens   int
	OverruledTokens  int
	Saved            Savings

	Placed      Placed // of a generation, only Node: the one that began it
	NoDiskCache bool

	TTFT      time.Duration // from the request's arrival to its first token; 0: there was none
	Intervals Intervals     // between outputs of one choice
	Total     time.Duration

	// Load, Queue, Prefill and Decode are parts of Total, see Result.
	Load, Queue, Prefill, Decode time.Duration
}

// Intervals is a histogram of the times between the outputs of each choice. An
// output is one call of the sink, usually one token.
type Intervals struct {
	Count [len(intervalBounds) + 1]uint32 // per bucket, not cumulative; the last has no bound
	Sum   time.Duration
	Max   time.Duration
}

// Outcome says how a request ended.
type Outcome string

// IntervalBounds are the upper bounds of the buckets of Intervals.
func IntervalBounds() []time.Duration { return intervalBounds[:] }

var intervalBounds = [...]time.Duration{
	500 * time.Microsecond, time.Millisecond, 2500 * time.Microsecond, 5 * time.Millisecond, 10 * time.Millisecond,
	25 * time.Millisecond, 50 * time.Millisecond, 100 * time.Millisecond, 250 * time.Millisecond, 500 * time.Millisecond,
	time.Second, 2500 * time.Millisecond, 5 * time.Second,
}

// Add counts one interval.
func (h *Intervals) Add(d time.Duration) {
	i := 0
	for i < len(intervalBounds) && d > intervalBounds[i] {
		i++
	}
	h.Count[i]++
	h.Sum += d
	h.Max = max(h.Max, d)
}

// Total is how many intervals there were.
func (h *Intervals) Total() int {
	n := 0
	for _, c := range h.Count {
		n += int(c)
	}
	return n
}
