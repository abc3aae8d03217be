package node

import (
	"context"
	"errors"
	"net"
	"net/http"
	"time"

	"golang.org/x/sys/cpu"

	"tandem/internal/platform"
	"tandem/internal/program"
	"tandem/internal/sockets"
	"tandem/node/engine/llama"
	"tandem/node/internal/invite"
	"tandem/node/internal/upgrade"
)

// UpgradeProgress is the response of /admin/cluster/upgrade, and UpgradeNode one of its nodes.
type (
	UpgradeProgress = upgrade.Progress
	UpgradeNode     = upgrade.Node
)

const (
	// handOverTime is how long the requests that a node has taken may run before it restarts for an
	// upgrade. New clients wait meanwhile.
	handOverTime = 5 * time.Minute
	// lastRequestTime lets a client that has just connected send its request.
	lastRequestTime = 500 * time.Millisecond
)

// OrderUpgrade stores a signed order for this program in a data directory, together with the
// release files of its version for other platforms. POST /admin/cluster/upgrade then starts it.
func OrderUpgrade(ctx context.Context, dataDir string) error {
	store := program.Store{DataDir: dataDir}
	var builds []program.Build
	for _, p := range invite.Programs(ctx, invite.Config{Version: Version, Platform: platform.Name, DataDir: dataDir, Program: platform.Executable}) {
		b := program.Build{Platform: p.Platform, SHA256: p.SHA256, Size: p.Size}
		if err := store.Add(b, p.Write); err != nil {
			return err
		}
		builds = append(builds, b)
	}
	if len(builds) == 0 {
		return errors.Join(errors.New("cannot read this program's file"), ctx.Err())
	}
	return store.Issue(Version, builds, time.Now())
}

// IsSlowBuild reports whether this program was compiled without AVX2 although this CPU has it.
func IsSlowBuild() bool { return cpu.X86.HasAVX2 && !llama.UsesAVX2() }

func (n *Node) listen() (net.Listener, error) {
	if running := n.env.Config.Program; running != nil {
		return running.Listen(n.env.Config.Listen)
	}
	return sockets.Listen(n.env.Config.Network, n.env.Config.Listen)
}

// closingBeforeUpgrade tells clients not to reuse a connection that is about to end.
func (n *Node) closingBeforeUpgrade(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if n.upgrades.Leaving() {
			w.Header().Set("Connection", "close")
		}
		next.ServeHTTP(w, r)
	})
}

// handOver leaves new clients to the next process, and finishes the requests of this one.
func (n *Node) handOver(ctx context.Context, listener net.Listener) {
	if err := n.env.Config.Program.Hold(listener); err != nil {
		n.env.Log.Warn("clients are refused until the node has restarted", "error", err)
	}
	listener.Close()
	ctx, cancel := context.WithTimeout(ctx, handOverTime)
	defer cancel()
	select {
	case <-time.After(lastRequestTime):
	case <-ctx.Done():
	}
	_ = n.quiet(ctx) // close cuts off what still runs
}
