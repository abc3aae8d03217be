package simulation

import (
	"encoding/json"
	"slices"
	"time"
)

// exhausted is the trouble of a node that can write no file.
const exhausted Action = "exhausted"

// Counts of the commands that met a full disk.
const (
	doneOnFullDisk    = "full-disk-acknowledged"
	refusedOnFullDisk = "full-disk-not-acknowledged"
)

// commandOnFullDisk runs a command while its node can write no file. If the command is acknowledged,
// a restart must change nothing, although the disk is still full and no peer can help.
func (w *world) commandOnFullDisk(n *host, s Step) {
	w.pending.Wait()
	if !w.attend(n) {
		return
	}
	w.setExhausted(n, true)
	defer w.setExhausted(n, false)
	if !w.command(n, s)() {
		w.count(refusedOnFullDisk)
		return
	}
	w.count(doneOnFullDisk)
	if !w.has(n, Unplug) {
		defer w.changeHardware(n, Step{Do: MendLink})
	}
	w.changeHardware(n, Step{Do: Unplug})
	if !w.attend(n) {
		return
	}
	before := w.ownersState(n)
	w.cutPower(n)
	w.start(n)
	if after := w.ownersState(n); !slices.Equal(before, after) {
		w.violate(DoneIsStored, "after %s, %s had %q, and after a restart %q", s.Do, n.plan.Name, before, after)
	}
}

func (w *world) setExhausted(n *host, on bool) {
	w.setTrouble(n, exhausted, on)
	n.SetDiskExhausted(on)
}

// ownersState is the belongings of a node and the cluster's settings there, sorted.
func (w *world) ownersState(n *host) []string {
	<-time.After(storeTime)
	items := w.belongings(n)
	var cluster struct {
		Settings []struct{ Name, Value string }
	}
	if r := w.request(n, ownerKey, "/admin/cluster/settings", nil); r.ok() && json.Unmarshal(r.body, &cluster) != nil {
		w.violate(TrueReason, "%s does not list the cluster's settings: %v", n.plan.Name, r)
	}
	for _, setting := range cluster.Settings {
		items = append(items, setting.Name+"="+setting.Value)
	}
	slices.Sort(items)
	return items
}
