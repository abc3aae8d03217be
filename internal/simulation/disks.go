package simulation

import (
	"maps"
	"time"

	"tandem/internal/household"
)

const (
	// bootTime is how long a machine is off while its disk is exchanged.
	bootTime = 10 * time.Second
	// storeTime is how long a node may take to store what it has heard of.
	storeTime = 2 * time.Second
)

// disk is a data directory that no machine uses, with what is known to be in it.
type disk struct {
	household.Disk
	copied    time.Time
	installed time.Time
	known     []news
	claims    map[*model]*claim
}

// changeDisk carries out a step that copies or replaces a data directory.
func (w *world) changeDisk(n *host, s Step) {
	hasVolume := n.Node != nil && n.volume == nil
	canStop := !n.Running() || w.responsive(n)
	switch {
	case s.Do == Snapshot && hasVolume:
		n.snapshot = w.copyDisk(n)
	case s.Do == RollBack && hasVolume && n.snapshot != nil:
		w.cutPower(n)
		n.Restore(n.snapshot.Disk)
		w.bootFrom(n, n.snapshot)
		w.readmit(n, n.snapshot)
	case s.Do == RestoreModels && hasVolume && n.snapshot != nil && canStop:
		w.stop(n)
		n.RestoreModels(n.snapshot.Disk)
		w.locked(func() { w.restoreClaims(n, n.snapshot) })
		w.start(n)
	case s.Do == LoseVolume && hasVolume && canStop:
		w.stop(n)
		n.volume = w.copyDisk(n)
		n.Erase()
		w.bootFrom(n, &disk{installed: time.Now()})
	case s.Do == MountVolume && n.volume != nil && canStop:
		w.stop(n)
		volume := n.volume
		n.volume = nil
		n.Restore(volume.Disk)
		w.bootFrom(n, volume)
	case s.Do == Clone && n.Node == nil && w.host(s.From).Node != nil:
		w.clone(n, w.host(s.From))
	default:
		return
	}
	w.record(s.Do)
}

func (w *world) cutPower(n *host) {
	w.setTrouble(n, Shutdown, true)
	if n.Running() {
		n.CutPower()
	}
}

func (w *world) stop(n *host) {
	w.setTrouble(n, Shutdown, true)
	if n.Running() {
		n.Shutdown()
	}
}

func (w *world) copyDisk(n *host) *disk {
	d := &disk{Disk: n.Snapshot(), copied: time.Now()}
	w.locked(func() {
		d.installed = n.installed
		d.claims = maps.Clone(n.claims)
		for _, change := range w.allNews() {
			if w.mustKnow(n, change, time.Now().Add(-storeTime)) {
				d.known = append(d.known, change)
			}
		}
	})
	return d
}

func (w *world) clone(n, original *host) {
	d := w.copyDisk(original)
	d.installed = time.Now()
	w.locked(func() {
		for m, c := range d.claims {
			d.claims[m] = m.newClaim(n, c.version, c.void)
		}
		w.expose(original)
	})
	n.CloneFrom(d.Disk)
	w.bootFrom(n, d)
}

// bootFrom starts a stopped node whose data directory has been replaced. From now on it knows and
// holds only what that disk does.
func (w *world) bootFrom(n *host, d *disk) {
	w.locked(func() {
		w.rewound = time.Now()
		n.installed = d.installed
		w.forget(n)
		for _, change := range d.known {
			change[n] = time.Now()
		}
		n.claims = map[*model]*claim{}
		maps.Copy(n.claims, d.claims)
		for _, m := range w.models {
			m.rewind(n)
		}
		w.diverge()
	})
	<-time.After(bootTime)
	w.start(n)
	w.watchNewcomer(n)
}

// diverge notes that two nodes may have different histories. When those are merged, a pin can
// outlast its removal. The caller holds the lock.
func (w *world) diverge() {
	w.diverged = true
	for _, m := range w.models {
		m.pinned = m.mostPinned
	}
}

// recoverCluster is `tandem cluster recover`, which a node with quorum refuses.
func (w *world) recoverCluster(n *host) bool {
	r := w.admin(n, "/admin/cluster/recover", object{})
	if !r.refused() {
		w.locked(w.diverge)
	}
	return r.ok()
}
