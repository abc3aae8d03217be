package reports

import (
	"slices"

	"tandem/node/engine"
	"tandem/node/models"
	"tandem/scheduler"
)

// LoadSample is a load of a whole model. It tells the speed of a node's disk, or of its page cache.
type LoadSample struct {
	bytes int64
	ms    float64
}

// LargestLoad is the latest load of the largest model among a pool's changes. It has the least overhead.
func LargestLoad(changes []engine.Change, list []models.Model) (largest LoadSample) {
	for _, c := range changes {
		if !c.Loaded || c.Kind != engine.KindEngine || c.LoadTime <= 0 {
			continue
		}
		i := slices.IndexFunc(list, func(m models.Model) bool { return m.Name == c.Name })
		if i >= 0 && list[i].Size >= largest.bytes {
			largest = LoadSample{list[i].Size, c.LoadTime.Seconds() * 1000}
		}
	}
	return largest
}

// Ms is the expected time to load a file. The load of a smaller one may have been mostly overhead, so
// it only shortens the assumed time.
func (s LoadSample) Ms(size int64) float64 {
	assumed := scheduler.EstimatedLoadMs(size)
	if s.bytes == 0 {
		return assumed
	}
	scaled := max(Rounded(s.ms*float64(size)/float64(s.bytes)), scheduler.EstimatedLoadMs(0))
	if size > s.bytes {
		return min(scaled, assumed)
	}
	return scaled
}
