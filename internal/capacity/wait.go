package capacity

import (
	"cmp"
	"math"
)

// A layout is chosen by the wait for one turn of the model's workload, whether it has one machine
// or several. Each machine computes a Part of the model, and a link counts like a machine.
//
//	wait = Σ serial + the largest overlapped
//
//	serial      response × decode + first chunk × prefill + one copy
//	overlapped  rest of the prompt × prefill + the further copies
//
//	decode   seconds for the bytes that a token reads: weights, of experts only the chosen ones, the
//	         output layer and the conversation's KV; each at the speed of the device that holds it.
//	         Each layer with experts adds a fixed time.
//	prefill  seconds for a prompt token's products with those weights, its attention, and the
//	         intermediate results that it writes and reads
//	copy     seconds to bring the weights in RAM to the GPU and to read all experts, once for each micro-batch
//
// A generated token visits the machines in turn, and so does the first chunk of a prompt. The other
// chunks follow it closely, so the slowest machine sets their pace. Prompts vary around their mean, so
// there are some further copies even if the mean prompt fits one micro-batch.
//
// Example: a turn has a prompt of 2,000 tokens and a response of 300, and the model has 16 GB of
// weights. A card holds 14 GB, and has a Speed of 700 GB/s and 24 TB/s. A Mac has 200 GB/s and 2 TB/s.
//
//	                      decode, ms     prefill, ms    copy, s   serial, s   overlapped, s   wait, s
//	the card and its CPU  20 + 50        0.67           0.25      21.6        1.8             23.4
//	the Mac               80             8                        28.1        11.9            40.0
//	the card, 14 GB       20             0.58                      6.3        0.9
//	  and the Mac, 2 GB   10             1                         3.5        1.5             11.3

// Chunk is the tokens of a prompt that one device usually passes to the next.
const Chunk = 512

// Assumptions for what is not measured.
const (
	// StreamCost is the share by which each further sequence slows a decode step on a GPU.
	StreamCost = 0.15
	// DraftGain is how many times as fast a model decodes with its prediction head. Owners report 1.0 to 2.
	DraftGain = 1.3
	// CopyRate is that of page-locked weights from RAM to a GPU, in bytes per second.
	CopyRate = 8e9
	// attentionWork is the bytes of weights that cost a prompt token as much as one byte of KV.
	attentionWork = 3
	// routingSeconds is what the many small kernels of a layer with experts add to a generated token.
	routingSeconds = 80e-6
	// In each layer, a prompt token moves so many times its activation through memory.
	densePasses, expertPasses = 32, 128
)

// Speed is that of a device, in tokens per second times the bytes of weights that a token reads.
type Speed struct {
	Prefill float64 `json:"prefill"`
	Decode  float64 `json:"decode"`
}

// Known reports whether a speed was measured. Values from files and peers may be anything.
func (s Speed) Known() bool {
	const least, most = 1e6, 1e18
	return min(s.Prefill, s.Decode) >= least && max(s.Prefill, s.Decode) <= most
}

// Turn is the seconds of a typical request for each byte of weights.
func (s Speed) Turn() float64 { return TurnPrefill/s.Prefill + TurnDecode/s.Decode }

// Traffic describes the requests for a model. The zero value stands for one coding agent.
type Traffic struct {
	Prompt, Response float64 // mean tokens that a request computes
	Streams          float64 // mean requests at the same time, as a request sees it
	Longest          float64 // tokens of the longest recent prompt; it fades like the means
}

// OrTypical replaces the zero value.
func (t Traffic) OrTypical() Traffic {
	return cmp.Or(t, Traffic{Prompt: TurnPrefill, Response: TurnDecode, Streams: 1})
}

// With returns the traffic after one more request. After a session, that request counts a third.
func (t Traffic) With(request Traffic) Traffic {
	t = t.OrTypical()
	t.Prompt += (request.Prompt - t.Prompt) / SessionTurns
	t.Response += (request.Response - t.Response) / SessionTurns
	t.Longest = max(request.Prompt, t.Longest-t.Longest/SessionTurns)
	t.Streams += (request.Streams - t.Streams) / SessionTurns
	return t
}

// Part is what one machine computes of a model, in bytes.
type Part struct {
	Weights float64 // of its layers, as far as a token reads them
	Output  float64 // which only a generated token reads
	KV      float64 // of the conversation so far
	OnCPU   float64 // of those three, what the CPU of a machine with a GPU reads
	Copied  float64 // weights in RAM, all of which the GPU needs for a prompt
	Experts float64 // all of them, which a micro-batch reads

	Layers, Activation int // their number, and what a token passes from one to the next
}

// Pace is the seconds that a machine or a link takes.
type Pace struct {
	Decode, Prefill float64 // for a token
	Copy            float64 // for a micro-batch
	Batch           int     // tokens of a micro-batch; 0: Chunk
}

// Pace times a part on a device, with micro-batches of so many tokens.
func (p Part) Pace(s Speed, batch int) Pace {
	onDevice := p.Weights + p.Output + p.KV - p.OnCPU
	routing, passes := 0.0, densePasses
	if p.Experts > 0 {
		routing, passes = routingSeconds*float64(p.Layers), expertPasses
	}
	return Pace{
		Decode:  onDevice/s.Decode + p.OnCPU/min(s.Decode, CPUDecode) + routing,
		Prefill: (p.Weights+attentionWork*p.KV)/s.Prefill + float64(passes*p.Layers*p.Activation)/s.Decode,
		Copy:    p.Copied/CopyRate + p.Experts/s.Decode,
		Batch:   batch,
	}
}

// Speed is the inverse of Pace: that of a device which holds the whole part, and was measured at these
// tokens per second. The assumed terms get at most half of each time. A rate of 0 is unknown.
func (p Part) Speed(decode, prefill float64) (s Speed) {
	free := Speed{Prefill: math.Inf(1), Decode: math.Inf(1)}
	s.Decode = (p.Weights + p.Output) / max(1/decode-p.Pace(free, 0).Decode, 0.5/decode)
	free.Decode = cmp.Or(s.Decode, free.Decode)
	s.Prefill = p.Weights / max(1/prefill-p.Pace(free, 0).Sustained(), 0.5/prefill)
	return s
}

// Sustained is the seconds of a token in a long prompt.
func (p Pace) Sustained() float64 { return p.Prefill + p.Copy/float64(cmp.Or(p.Batch, Chunk)) }

// Rates are tokens per second, for one request.
type Rates struct {
	Decode  float64 `json:"decode_rate,omitempty"`
	Prefill float64 `json:"prefill_rate,omitempty"`
}

// Rates are those of a whole model.
func (p Pace) Rates() Rates {
	return Rates{Decode: 1 / p.Decode, Prefill: TurnPrefill / p.Prompt(0).Seconds()}
}

// Wait is the seconds of a turn, or a machine's share of them.
type Wait struct{ Serial, Overlapped float64 }

// Wait applies the formula above, for chunks of so many tokens. Concurrent requests each wait for the prompts of all.
func (p Pace) Wait(t Traffic, chunk int) Wait {
	// The mean number of further micro-batches, if the lengths of prompts are distributed exponentially.
	further := 1 / math.Expm1(float64(cmp.Or(p.Batch, Chunk))/t.Prompt)
	prompt := p.prompt(t.Prompt, chunk, further)
	response := t.Response * p.Decode * (1 + StreamCost*(t.Streams-1))
	return Wait{Serial: response + t.Streams*prompt.Serial, Overlapped: t.Streams * prompt.Overlapped}
}

// Prompt is the wait for exactly TurnPrefill tokens, by which a rate of prefill is stated.
func (p Pace) Prompt(chunk int) Wait {
	return p.prompt(TurnPrefill, chunk, float64((TurnPrefill-1)/cmp.Or(p.Batch, Chunk)))
}

func (p Pace) prompt(tokens float64, chunk int, furtherCopies float64) Wait {
	first := min(tokens, float64(chunk))
	return Wait{Serial: first*p.Prefill + p.Copy, Overlapped: (tokens-first)*p.Prefill + furtherCopies*p.Copy}
}

// Then is the wait of two parts in a pipeline.
func (w Wait) Then(next Wait) Wait {
	return Wait{Serial: w.Serial + next.Serial, Overlapped: max(w.Overlapped, next.Overlapped)}
}

// Seconds is the whole wait.
func (w Wait) Seconds() float64 { return w.Serial + w.Overlapped }
