// Package sharing plans a shared prefill: a helper computes the first layers of each chunk, the link
// carries their results, and the decode node computes the other layers. It is pure.
package sharing

const (
	// setupMs allows for the order, for switching both engines, and for the end of the prompt, which
	// the decode node computes alone.
	setupMs = 250
	// margin is the share of the time that a plan must save. It covers errors of the measured rates.
	margin = 0.2

	// The decode node idles during the first chunk, so chunks are as short as is efficient: they take
	// one machine at least chunkMs. pieceBytes bounds the memory of one.
	chunkMs    = 250
	chunkMin   = 64
	pieceBytes = 64 << 20

	chunksMin = 3 // of a prompt
	layersMax = 1024
)

// Engine describes a loaded model that can take either part. The zero value cannot. It is sent
// between nodes.
type Engine struct {
	Build    string `json:"build,omitempty"` // both must have the same
	Layers   int    `json:"layers"`
	Width    int    `json:"width"` // activations of a token
	Batch    int    `json:"batch"` // the longest chunk
	ChunkMin int    `json:"chunk_min,omitempty"`
	// StateEvery is the distance between the checkpoints of a recurrent model, in tokens.
	StateEvery int `json:"state_every,omitempty"`
	// RowsEvery is n if only every nth layer has KV rows, and the others have the recurrent state.
	RowsEvery int `json:"rows_every,omitempty"`
}

// frontShares returns the parts of a token's rows and of a state that belong to the layers before a cut.
func (e Engine) frontShares(cut int) (rows, state float64) {
	if e.RowsEvery < 2 || e.RowsEvery > e.Layers {
		share := float64(cut) / float64(e.Layers)
		return share, share
	}
	front, all := cut/e.RowsEvery, e.Layers/e.RowsEvery
	return float64(front) / float64(all), float64(cut-front) / float64(e.Layers-all)
}

// With describes two engines together. It is zero if they cannot share a prefill.
func (e Engine) With(other Engine) Engine {
	if e.Build != other.Build || e.Layers != other.Layers || e.Width != other.Width {
		return Engine{}
	}
	e.Batch = min(e.Batch, other.Batch)
	e.ChunkMin = max(e.ChunkMin, other.ChunkMin)
	return e
}

// Prefill is the uncached part of a prompt, and the two machines.
type Prefill struct {
	Engine
	Tokens               int
	RowBytes, StateBytes int     // of all layers: the KV of a token, and one checkpoint
	OwnMs, HelperMs      float64 // for each machine alone
	WaitMs               float64 // until the helper has the cached part
	Goodput              float64 // bytes/s
}

// Plan is how to share a prefill.
type Plan struct {
	Cut    int // layers of the helper
	Chunk  int // tokens
	Ms     float64
	LeadMs float64 // the longest that the decode node should have to wait for a chunk
}

// Pays reports whether a time with sharing is clearly shorter than one without.
func Pays(sharedMs, otherMs float64) bool { return sharedMs < (1-margin)*otherMs }

// Plan finds the cut that ends soonest, taking all layers for equally fast. False: there is nothing to share.
func (p Prefill) Plan() (Plan, bool) { return p.planChunks(p.chunk()) }

// PlanAtAnyCost is Plan, but shortens the chunks below their efficient length if the prompt needs that.
func (p Prefill) PlanAtAnyCost() (Plan, bool) {
	chunk := p.chunk()
	for p.Tokens < chunksMin*chunk && chunk/2 >= max(chunkMin, p.ChunkMin) {
		chunk /= 2
	}
	return p.planChunks(chunk)
}

func (p Prefill) planChunks(chunk int) (best Plan, ok bool) {
	if p.Layers > layersMax || p.Batch < chunkMin || p.Goodput <= 0 || p.Tokens < chunksMin*chunk {
		return best, false
	}
	tokens, states := float64(p.Tokens), 1.0
	if p.StateEvery > 0 { // and those at the ends of turns
		states = 2 + tokens/float64(p.StateEvery)
	}
	for cut := 1; cut < p.Layers; cut++ {
		share := float64(cut) / float64(p.Layers)
		front, back := share*p.HelperMs, (1-share)*p.OwnMs
		rowShare, stateShare := p.frontShares(cut)
		state := stateShare * float64(p.StateBytes) / p.Goodput * 1000
		link := tokens*(4*float64(p.Width)+rowShare*float64(p.RowBytes))/p.Goodput*1000 + states*state
		slowest, first := max(front, link, back), float64(chunk)/tokens
		ms := setupMs + p.WaitMs + slowest + (front+link+back-slowest)*first + state
		if !ok || ms < best.Ms {
			best = Plan{Cut: cut, Chunk: chunk, Ms: ms, LeadMs: p.WaitMs + (front+link)*first + state}
			ok = true
		}
	}
	return best, ok
}

func (p Prefill) chunk() int {
	tokenMs, n := min(p.OwnMs, p.HelperMs)/float64(max(p.Tokens, 1)), p.Batch
	for n/2 >= max(chunkMin, p.ChunkMin) && (float64(n/2)*tokenMs >= chunkMs || n*p.RowBytes/2 > pieceBytes) {
		n /= 2
	}
	return n
}
