package runner

import (
	"context"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"tandem/node/engine"
)

const neighbourPoll = 250 * time.Millisecond

// neighbours are one user's other processes that see the same GPUs. Someone who starts a node per
// GPU expects each to find a free one, so replicas exist only while there is no neighbour.
//
// Each process holds a record lock on byte 0 of a file, and on a further byte for each replica.
// Without the file, a node assumes that it is alone.
type neighbours struct {
	open     sync.Once
	file     atomic.Pointer[os.File]
	replicas atomic.Int64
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
		name := filepath.Join(os.TempDir(), fmt.Sprintf("tandem-gpus-%d-%x.lock", os.Getuid(), visible))
		if f, err := os.OpenFile(name, os.O_CREATE|os.O_RDWR|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0o600); err == nil {
			n.file.Store(f)
			n.fcntl(unix.F_SETLK, unix.F_RDLCK, 0, 1)
			context.AfterFunc(life, func() { f.Close() })
		}
	})
}

// fcntl reports, for F_GETLK, whether another process locks a range. A length of 0 has no end.
func (n *neighbours) fcntl(command int, kind int16, start, length int64) (locked bool) {
	if raw, err := n.file.Load().SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { // fails once the file is closed
			lock := unix.Flock_t{Type: kind, Start: start, Len: length}
			locked = unix.FcntlFlock(fd, command, &lock) == nil && lock.Type != unix.F_UNLCK
		})
	}
	return locked
}

func (n *neighbours) exist() bool { return n.fcntl(unix.F_GETLK, unix.F_WRLCK, 0, 1) }

// awaitGPUs waits until the neighbours have unloaded their replicas.
func (n *neighbours) awaitGPUs(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, loadLockTimeout)
	defer cancel()
	pollNeighbours(ctx, func() bool { return !n.fcntl(unix.F_GETLK, unix.F_WRLCK, 1, 0) })
}

// holdReplica makes neighbours wait until release is called. Check exist afterwards.
func (n *neighbours) holdReplica() (release func()) {
	at := n.replicas.Add(1)
	n.fcntl(unix.F_SETLK, unix.F_RDLCK, at, 1)
	return func() { n.fcntl(unix.F_SETLK, unix.F_UNLCK, at, 1) }
}

func pollNeighbours(ctx context.Context, done func() bool) {
	for ctx.Err() == nil && !done() {
		select {
		case <-time.After(neighbourPoll):
		case <-ctx.Done():
		}
	}
}
