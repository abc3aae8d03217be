package netpath

import "time"

const (
	addressesMax  = 64 // that a node reports; a Docker host has one for each of its networks
	candidatesMax = 4  // of them are tried
	servingMax    = 32 // requests and connections of one peer: twice its bulk connections

	sampleBytesMax = 64 << 20
	frameBytesMax  = 1 << 20
	lowWaterMin    = 32 << 10 // below it, the system call costs more than the wake-ups
	// window is how much a connection keeps until it is acknowledged. It fills 10 Gbit/s at 6 ms.
	window = 8 << 20
	// ackBytes is after how much data a receiver with nothing to send acknowledges it.
	ackBytes = 512 << 10
)

const (
	// listInterval is how long a list of the interfaces is used: just under two reports at rest.
	listInterval = 9 * time.Second

	// A pulled cable is noticed within pingInterval + pingTimeout. That is less than the two seconds
	// for which a shared prefill waits for its helper.
	pingInterval     = 400 * time.Millisecond
	pingTimeout      = 800 * time.Millisecond
	restPingInterval = 30 * time.Second
	idleTimeout      = 4 * restPingInterval // of the side that answers pings

	requestTimeout = 3 * time.Second // to connect and to have a request accepted
	// A candidate that is down is tried at doubling intervals: up to retryBusy if it has worked
	// before and the cluster has work, else up to retryMax.
	retryMin  = time.Second
	retryBusy = 4 * time.Second
	retryMax  = 10 * time.Minute
	// A path flaps if it fails in use sooner than this after it came up. Each failure stalls its
	// streams for about a second, so rarer ones cost them less than 2 %.
	stableTime = time.Minute
	// compareTimeout is how long Retry waits for a path that it has found to be measured.
	compareTimeout = 5 * time.Second
	// detachedTimeout is how long a connection outlives its socket.
	detachedTimeout = 10 * time.Second

	samples    = 3                      // of which the best counts
	sampleTime = 400 * time.Millisecond // for all samples of a path
)
