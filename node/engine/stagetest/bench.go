package stagetest

import (
	"slices"
	"testing"
	"time"

	"tandem/node/engine"
)

// Overhead alternates decode steps of the trained model and of its two halves, on one thread, and
// reports the median ratio of their times.
func Overhead(b *testing.B, driver engine.Driver) {
	f := trained(b, driver)
	chains := []chain{f.whole(), f.stages(f.split.Layers / f.split.Step / 2 * f.split.Step)}
	var ratios []float64
	for b.Loop() {
		var batch engine.Batch
		var seconds [2]float64
		pos := len(ratios) % f.options.Context
		batch.Add(100, pos, 0, true)
		for i, c := range chains {
			for _, stage := range c {
				stage.Remove(0, pos)
			}
			start := time.Now()
			check(b, c.decode(&batch))
			seconds[i] = time.Since(start).Seconds()
		}
		ratios = append(ratios, seconds[1]/seconds[0])
	}
	slices.Sort(ratios)
	b.ReportMetric(ratios[len(ratios)/2], "stages/whole")
}
