package runner

import (
	"context"
	"fmt"
	"hash/crc32"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"tandem/internal/platform"
	"tandem/node/engine"
)

const neighbourPoll = 250 * time.Millisecond

const (
	markPresent = iota
	markReplicas
)

// neighbours are one user's other processes that see the same GPUs. Someone who starts a node per
// GPU expects each to find a free one, so replicas exist only while there is no neighbour.
//
// They see each other by marks on a file. Without the file, a node assumes that it is alone.
type neighbours struct {
	open sync.Once
	file atomic.Pointer[os.File]

	mu       sync.Mutex
	replicas int
}

// announce makes this node known until life ends, if the machine has several GPUs.
func (n *neighbours) announce(life context.Context, devices []engine.Device) {
	var gpus []string
	for _, d := range devices {
		if d.Kind == "gpu" {
			gpus = append(gpus, d.Name+d.ID)
		}
	}
	if len(gpus) < 2 {
		return
	}
	n.open.Do(func() {
		visible := crc32.ChecksumIEEE(fmt.Appendln(nil, gpus, os.Getenv("CUDA_VISIBLE_DEVICES"), os.Getenv("GGML_VK_VISIBLE_DEVICES")))
		if f, err := platform.OpenUserLock("gpus", fmt.Sprintf("-%x", visible)); err == nil {
			n.file.Store(f)
			_ = platform.SetMark(f, markPresent, true) // without it, this node is not seen
			context.AfterFunc(life, func() { f.Close() })
		}
	})
}

func (n *neighbours) exist() bool { return platform.Marked(n.file.Load(), markPresent) }

// awaitGPUs waits until the neighbours have unloaded their replicas.
func (n *neighbours) awaitGPUs(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, loadLockTimeout)
	defer cancel()
	pollNeighbours(ctx, func() bool { return !platform.Marked(n.file.Load(), markReplicas) })
}

// holdReplica makes neighbours wait until release is called. Check exist afterwards.
func (n *neighbours) holdReplica() (release func()) {
	n.countReplicas(1)
	return func() { n.countReplicas(-1) }
}

func (n *neighbours) countReplicas(change int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	had := n.replicas > 0
	if n.replicas += change; had != (n.replicas > 0) {
		_ = platform.SetMark(n.file.Load(), markReplicas, !had) // there may be no file
	}
}

func pollNeighbours(ctx context.Context, done func() bool) {
	for ctx.Err() == nil && !done() {
		select {
		case <-time.After(neighbourPoll):
		case <-ctx.Done():
		}
	}
}
