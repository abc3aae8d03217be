package node

import (
	"context"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"tandem/node/engine"
	"tandem/node/models"
)

// Bounds of the automatic prefix cache budgets, in bytes. The base values are the fixed
// defaults, and apply to small or unknown models.
const (
	ramBudgetMin, ramBudgetBase, ramBudgetMax    int64 = 256 << 20, 1 << 30, 8 << 30
	diskBudgetMin, diskBudgetBase, diskBudgetMax int64 = 1 << 30, 10 << 30, 256 << 30

	diskContexts        = 16      // full contexts that the disk tier should hold
	diskHeadroom  int64 = 2 << 30 // covers what the disk tier keeps free within its budget
	diskTierLimit int64 = 1 << 40 // the largest budget that the disk tier accepts
)

// diskBudgetFile, in the data directory, holds the last start's --kv-disk in decimal bytes.
const diskBudgetFile = "kv-disk-budget"

// autoRAMBudget aims at one full context, within an eighth of the memory that the model leaves.
func autoRAMBudget(contextBytes, spare int64) int64 {
	budget := min(max(contextBytes, ramBudgetBase), ramBudgetMax, spare/8)
	return max(budget/ramBudgetMin, 1) * ramBudgetMin
}

// autoDiskBudget aims at diskContexts full contexts, within a quarter of the disk space that
// the cache could take, or half to hold two contexts. It never evicts what is stored; previous
// is the budget under which that was written, or 0 if unknown.
func autoDiskBudget(contextBytes, free, stored, previous int64) int64 {
	contextBytes = min(contextBytes, diskBudgetMax/2)
	quarter := free/4 + stored/4
	budget := min(max(diskContexts*contextBytes, diskBudgetBase), diskBudgetMax, quarter)
	budget = max(budget, 2*min(contextBytes, quarter))
	budget = max(budget/diskBudgetMin, 1) * diskBudgetMin
	if stored == 0 {
		return budget
	}
	if previous < stored {
		previous = max(diskBudgetBase, stored+diskHeadroom)
	}
	return min(max(budget, previous), diskTierLimit)
}

// resolveBudgets replaces automatic KVRAM and KVDisk by numbers. It writes nothing.
func (n *Node) resolveBudgets(ctx context.Context) {
	c := &n.cfg
	if !c.Auto.KVRAM && !c.Auto.KVDisk {
		return
	}
	contextBytes, spare := int64(0), n.hostMemory()
	if m, ok := n.localDefault(ctx); ok {
		r := n.requestAlone(m, generating(m))
		if l, err := engine.PlanLayout(r); err == nil {
			contextBytes, spare = prefixBytes(r.Geometry, l.Shape), spare-l.Memory.Total()
		}
	}
	if c.Auto.KVRAM {
		c.KVRAM = autoRAMBudget(contextBytes, spare)
	}
	if c.Auto.KVDisk {
		text, _ := os.ReadFile(filepath.Join(c.DataDir, diskBudgetFile))
		previous, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64)
		if err != nil {
			previous = 0
		}
		c.KVDisk = autoDiskBudget(contextBytes, n.freeDisk(), bytesIn(filepath.Join(c.DataDir, "kv", "disk")+string(filepath.Separator)), previous)
	}
}

// recordDiskBudget saves the budget for the next start. If that fails, the next start derives
// it from the size of the cache.
func (n *Node) recordDiskBudget() {
	file := filepath.Join(n.cfg.DataDir, diskBudgetFile)
	if n.keeper == nil || n.cfg.KVDisk == 0 || writeWhole(file, []byte(strconv.FormatInt(n.cfg.KVDisk, 10)+"\n")) != nil {
		os.Remove(file)
	}
}

// freeDisk is the free space for the disk tier. If unknown, it is enough for the base budget.
func (n *Node) freeDisk() int64 {
	dir := existing(filepath.Join(n.cfg.DataDir, "kv", "disk"))
	free, known := freeSpace(dir)
	if n.cfg.FreeDisk != nil {
		given, err := n.cfg.FreeDisk(dir)
		free, known = given, err == nil
	}
	if !known {
		return 4 * diskBudgetBase
	}
	return free
}

// localDefault is the default model, if it is already on this machine.
func (n *Node) localDefault(ctx context.Context) (models.Model, bool) {
	if len(n.cfg.Models) == 0 {
		return n.store.Default(ctx, n.fits)
	}
	ref := n.cfg.Models[0]
	if IsPath(ref) {
		m, err := n.store.AddPath(ref)
		return m, err == nil
	}
	m, err := n.store.Pulled(ref)
	if err != nil {
		m, err = n.store.Resolve(ref)
	}
	return m, err == nil
}

// prefixBytes is what one full context takes in the prefix cache, which stores all rows of
// sliding-window layers.
func prefixBytes(g engine.Geometry, s engine.Shape) int64 {
	memory, _ := engine.EstimateMemory(g, engine.Shape{Context: s.Context, Sequences: 1, KVType: s.KVType}) // s was planned, so its type is valid
	return memory.KV
}
