package layout

import (
	"cmp"
	"math"

	"tandem/internal/capacity"
)

// Speed is that of a GPU.
type Speed = capacity.Speed

// Traffic describes the requests for a model.
type Traffic = capacity.Traffic

// assumedSpeed is that of a GPU which was not measured: the slowest of the others, or a typical one.
func assumedSpeed(gpus []Device) (slowest Speed) {
	for _, d := range gpus {
		if d.Speed.Known() && (!slowest.Known() || d.Speed.Turn() > slowest.Turn()) {
			slowest = d.Speed
		}
	}
	return cmp.Or(slowest, Speed{Prefill: capacity.GPUPrefill, Decode: capacity.GPUDecode})
}

// pace is the seconds that the GPUs of a placement take for a token.
type pace struct {
	decode    float64
	prefill   float64 // in the first chunk of a prompt
	sustained float64 // in later chunks; with overlap, that of the slowest GPU

	decoded, prefilled float64 // bytes of weights that it reads
}

// wait is the seconds of a request among so many, each of which waits for the prompts of all.
func (p pace) wait(t Traffic, streams float64) float64 {
	t.Streams = streams
	all := capacity.Pace{Decode: p.decode, Prefill: p.prefill}.Wait(t, capacity.Chunk)
	slowest := capacity.Pace{Prefill: p.sustained}.Wait(t, capacity.Chunk)
	return all.Serial + slowest.Overlapped
}

// waitInSlots is wait on an engine whose further requests queue.
func (p pace) waitInSlots(t Traffic, streams float64, slots int) float64 {
	running, rounds := capacity.InSlots(streams, slots)
	return rounds * p.wait(t, running)
}

// Speed is that of the chosen GPUs together, with a long prompt. It is not Known if llama.cpp divides the model.
func (o Offload) Speed() Speed {
	return Speed{Prefill: o.pace.prefilled / o.pace.sustained, Decode: o.pace.decoded / o.pace.decode}
}

// ExpectedWait estimates the seconds of a request on the replicas of a model that runs on GPUs.
// Each of the concurrent requests takes the replica that finishes it first.
func ExpectedWait(replicas []Layout, t Traffic) float64 {
	t = t.OrTypical()
	streams := make([]float64, len(replicas))
	wait := func(i int, streams float64) float64 {
		return replicas[i].Offload.pace.waitInSlots(t, streams, replicas[i].Shape.Sequences)
	}
	for left := t.Streams; left > 0; left-- {
		best, least := 0, math.Inf(1)
		for i := range replicas {
			if w := wait(i, streams[i]+1); w < least {
				best, least = i, w
			}
		}
		streams[best] += min(left, 1)
	}
	var sum float64
	for i, n := range streams {
		sum += n * wait(i, n)
	}
	return sum / t.Streams
}
