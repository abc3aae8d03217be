package simulation

import (
	"encoding/json"
	"fmt"
	"slices"
	"time"
)

// keptChecked counts the keys, aliases and pins that were compared across a restart.
const keptChecked = "kept-checked"

// restartAlone restarts a node while its cable is out, and compares what it has before and after.
func (w *world) restartAlone(n *host, killed bool) {
	if !w.responsive(n) {
		return
	}
	if !w.has(n, Unplug) {
		defer w.changeHardware(n, Step{Do: MendLink})
	}
	w.changeHardware(n, Step{Do: Unplug})
	<-time.After(storeTime)
	if !w.responsive(n) { // it has fallen asleep
		return
	}
	quiet := w.commandsPending.Load() == 0
	before := w.belongings(n)
	w.setTrouble(n, Shutdown, true)
	if killed {
		n.Kill()
	} else {
		n.Shutdown()
	}
	w.start(n)
	<-time.After(storeTime)
	w.record(RestartAlone)
	if !quiet { // the owner may have removed something meanwhile
		return
	}
	after := w.belongings(n)
	for _, item := range before {
		w.count(keptChecked)
		if !slices.Contains(after, item) {
			w.violate(RestartKeeps, "%s has lost %s", n.plan.Name, item)
		}
	}
}

// belongings describes the keys that a node accepts, its aliases and its pins.
func (w *world) belongings(n *host) (items []string) {
	secrets := map[string]string{}
	w.locked(func() {
		for _, k := range w.keys {
			secrets[k.name] = k.secret
		}
	})
	secrets["of the owner"] = ownerKey
	for name, secret := range secrets {
		if w.request(n, secret, "/v1/models", nil).ok() {
			items = append(items, "the key "+name)
		}
	}
	var list struct {
		Aliases []struct {
			Name   string
			Models []string
		}
	}
	r := w.request(n, ownerKey, "/admin/models/alias", nil)
	if r.ok() && json.Unmarshal(r.body, &list) != nil {
		w.violate(TrueReason, "%s does not list its aliases: %v", n.plan.Name, r)
	}
	for _, a := range list.Aliases {
		items = append(items, fmt.Sprintf("the alias %s for %v", a.Name, a.Models))
	}
	for _, pin := range n.status().Pins {
		items = append(items, "the pin of "+pin.Model)
	}
	return items
}
