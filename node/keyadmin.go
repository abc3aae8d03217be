package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"tandem/atomicfile"
	"tandem/cluster/quorum"
	"tandem/node/api"
)

// revocations are the API keys that the nodes have agreed to refuse. They are kept in
// the data folder, so that a node that starts while there is no quorum refuses them,
// too.
type revocations struct {
	node *Node
	file string

	mu struct {
		sync.Mutex
		revokedKeys
		proposing bool
	}
}

// moment says of which state of the agreement something is: an older one, which a node
// that starts sees first, changes nothing.
type moment struct {
	Cluster    string `json:"cluster"`
	Generation uint64 `json:"generation"`
	Tag        string `json:"tag,omitempty"` // files and states of older versions have none
	Changes    uint64 `json:"changes"`
}

func momentOf(s quorum.State) moment { return moment{s.ClusterID, s.Generation, s.Tag, s.Changes} }

// apart tells whether neither of two moments can follow from the other: they are of two
// clusters, or of two nodes that were both made a cluster of one while they did not see
// each other.
func (m moment) apart(o moment) bool {
	return m.Cluster != o.Cluster || m.Generation == o.Generation && m.Tag != o.Tag && m.Tag != "" && o.Tag != ""
}

// after tells whether a moment is not before another one.
func (m moment) after(o moment) bool {
	if m.apart(o) || m.Generation != o.Generation {
		return m.apart(o) || m.Generation > o.Generation
	}
	return m.Changes >= o.Changes
}

// revokedKeys is the file.
type revokedKeys struct {
	moment
	Keys []string `json:"keys"` // names and fingerprints
	// Former are those of another cluster, which this node gave up for the present one,
	// until its nodes have agreed on them, too.
	Former []string `json:"former,omitempty"`
}

func (k revokedKeys) all() []string { return slices.Concat(k.Keys, k.Former) }

// revokedFileMax is the longest file of revoked keys: as many as may be agreed on,
// each of the longest name.
const revokedFileMax = 2 << 20

// openRevocations reads what is kept. A file that cannot be read stops the node: going
// on would accept keys that were revoked.
func openRevocations(n *Node) (*revocations, error) {
	r := &revocations{node: n, file: filepath.Join(n.cfg.DataDir, "revoked-keys.json")}
	data, err := readWhole(r.file, revokedFileMax)
	if errors.Is(err, os.ErrNotExist) {
		return r, nil
	}
	if err == nil {
		err = json.Unmarshal(data, &r.mu.revokedKeys)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w; delete the file to accept keys that were revoked until the cluster has told them again", r.file, err)
	}
	return r, nil
}

// hand gives the list to the API.
func (r *revocations) hand() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.node.api.SetRevoked(r.mu.all())
}

// agreed takes over what the nodes have agreed on.
func (r *revocations) agreed(s quorum.State) {
	r.mu.Lock()
	defer r.mu.Unlock()
	before := r.mu.revokedKeys
	now := revokedKeys{moment: momentOf(s), Keys: s.Revocations, Former: before.Former}
	if before.Cluster != "" && now.apart(before.moment) {
		now.Former = before.all()
	}
	if now.Cluster == "" || !now.after(before.moment) {
		return
	}
	now.Former = slices.DeleteFunc(slices.Clone(now.Former), func(key string) bool { return slices.Contains(now.Keys, key) })
	r.mu.revokedKeys = now
	if len(now.Former) > 0 && !r.mu.proposing {
		r.mu.proposing = true
		r.node.goFunc(r.propose)
	}
	if slices.Equal(now.Keys, before.Keys) && slices.Equal(now.Former, before.Former) {
		return
	}
	r.node.api.SetRevoked(now.all())
	data, err := json.Marshal(now)
	if err == nil {
		err = writeWhole(r.file, data)
	}
	if err != nil {
		r.node.log.Error("the list of revoked API keys is in force but could not be kept: after a restart without quorum they would be accepted", "file", r.file, "error", err)
	}
}

// proposeEach is between two attempts to have the nodes agree on a key.
const proposeEach = 2 * time.Second

// propose has the nodes agree on the keys that were revoked in a cluster that this one
// was before.
func (r *revocations) propose() {
	tick := time.NewTicker(proposeEach)
	defer tick.Stop()
	for {
		r.mu.Lock()
		former := r.mu.Former
		r.mu.proposing = len(former) > 0
		r.mu.Unlock()
		if len(former) == 0 {
			return
		}
		for _, key := range former {
			if err := (keyAdmin{r.node}).Revoke(r.node.stopping, key, true); err != nil {
				r.node.log.Info("an API key that was revoked before this node joined is refused here; the other nodes are asked again", "key", key, "error", err)
				break
			}
		}
		select {
		case <-tick.C:
		case <-r.node.stopping.Done():
			return
		}
	}
}

// readWhole reads a file of at most so many bytes.
func readWhole(name string, most int64) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, most))
}

// writeWhole atomically replaces a file that is private to the user.
func writeWhole(name string, data []byte) error { return atomicfile.Write(name, data, 0o600) }

// keyAdmin has the nodes agree on revoked keys: api.KeyAdmin.
type keyAdmin struct{ node *Node }

// Revoke implements api.KeyAdmin.
func (a keyAdmin) Revoke(ctx context.Context, key string, on bool) error {
	p, err := clusterAdmin(a).peers()
	if err != nil {
		return err
	}
	change := quorum.Change{Revoke: key}
	if !on {
		change = quorum.Change{Unrevoke: key}
	}
	ctx, cancel := context.WithTimeout(ctx, changeTime)
	defer cancel()
	return agreement(p.quorum.Change(ctx, change))
}

var _ api.KeyAdmin = keyAdmin{}
