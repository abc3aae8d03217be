package simulation

import (
	"maps"
	"slices"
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
	case s.Do == RestoreModels && hasVolume && n.snapshot != nil && canStop:
		w.stop(n)
		n.RestoreModels(n.snapshot.Disk)
		w.locked(func() { w.restoreClaims(n, n.snapshot) })
		w.start(n)
	case s.Do == LoseVolume && hasVolume && canStop:
		w.stop(n)
		n.volume = w.copyDisk(n)
		n.Erase()
		w.locked(func() { w.doubtUnlessKnownTo(w.nodes...) }) // its peers may recover without it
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
	d := &disk{Disk: n.Snapshot()}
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
		w.doubtForgotten()
	})
	<-time.After(bootTime)
	w.start(n)
	w.watchNewcomer(n)
}

// doubtForgotten gives up the changes that perhaps no running disk has any more. A key's deletion is
// not among them: it counts again when a disk that has it returns. The caller holds the lock.
func (w *world) doubtForgotten() {
	for _, k := range w.keys {
		k.mayBeLost = k.mayBeLost || len(k.creation) == 0
	}
	for _, a := range w.aliases {
		a.doubtful = a.doubtful || len(a.news) == 0
	}
	for _, m := range w.models {
		m.doubtful = m.doubtful || m.deleted && m.newest > 0 && len(m.news) == 0
		m.pinned = m.mostPinned
	}
}

// doubtUnlessKnownTo gives up the created keys and the aliases that a recovery on one of some hosts
// would drop. The caller holds the lock.
func (w *world) doubtUnlessKnownTo(hosts ...*host) {
	missed := func(change news) bool {
		return slices.ContainsFunc(hosts, func(n *host) bool { return n.Node != nil && !w.mustKnow(n, change, time.Now()) })
	}
	for _, k := range w.keys {
		k.mayBeLost = k.mayBeLost || missed(k.creation)
	}
	for _, a := range w.aliases {
		a.doubtful = a.doubtful || missed(a.news)
	}
	for _, m := range w.models {
		m.pinned = m.mostPinned
	}
}

// recoverCluster is `tandem cluster recover`, which a node with quorum refuses.
func (w *world) recoverCluster(n *host) bool {
	r := w.admin(n, "/admin/cluster/recover", object{})
	if r.refused() {
		return false
	}
	w.locked(func() {
		w.doubtUnlessKnownTo(n)
		w.recoveries = append(w.recoveries, news{n: time.Now()})
	})
	return r.ok()
}

// missedRecovery reports whether a host may still be in a cluster that another has recovered from,
// so that what it commits is dropped. The caller holds the lock.
func (w *world) missedRecovery(n *host) bool {
	return slices.ContainsFunc(w.recoveries, func(recovery news) bool { return !w.mustKnow(n, recovery, time.Now()) })
}
