package layout

// A dedicated GPU copies weights faster from page-locked memory than from a mapped file. But the kernel
// cannot reclaim such memory, so a model locks only what leaves room for everything else.

// ownerRoomMax bounds OwnerRoom.
const ownerRoomMax = 8 << 30

// OwnerRoom is how much of the free host memory is never page-locked, for programs that the owner starts later.
func OwnerRoom(free int64) int64 { return min(free/4, ownerRoomMax) }

// lockable is how many bytes of a layout's weights in host memory should be page-locked.
func (r LayoutRequest) lockable(l Layout) int64 {
	divided := l.Shape.CPUExperts > 0 || l.Offload.Layers > 0 && l.Offload.Layers < r.Geometry.Layers
	if !l.Shape.Stock || !divided || l.Offload.Shared {
		return 0
	}
	return l.lockableIn(r.Host - r.Reserved)
}

// lockableIn counts half of the buffers. The host holds only the inputs and the logits, and the GPU the rest.
func (l Layout) lockableIn(free int64) int64 {
	return max(0, min(l.Memory.Weights, free-OwnerRoom(free)-l.Memory.KV-l.Memory.Compute/2))
}

// locked sets Locked and Unmapped.
func (r LayoutRequest) locked(l Layout) Layout {
	l.Locked = r.lockable(l)
	l.Unmapped = l.Locked > 0 && l.Locked == l.Memory.Weights && r.Geometry.LazyBytes == 0
	return l
}

// LockedWithin returns the layout with no more locked weights than so many free bytes of host memory allow.
func (l Layout) LockedWithin(free int64) Layout {
	l.Locked = min(l.Locked, l.lockableIn(free))
	l.Unmapped = l.Unmapped && l.Locked == l.Memory.Weights
	return l
}

// mappedShare is the part of a layout's weights in host memory that is not page-locked.
func (r LayoutRequest) mappedShare(l Layout) float64 {
	return 1 - float64(r.lockable(l))/float64(max(l.Memory.Weights, 1))
}
