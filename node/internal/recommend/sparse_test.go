package recommend

import (
	"regexp"
	"slices"
	"strconv"
	"testing"
)

func TestASparseHeadNeedsOnlyTheFile(t *testing.T) {
	c := clusterOf(t, "ram=14GiB", "ram=14GiB")
	m := named(t, "27B-GGUF:UD-Q4")
	summary := c.fit(m, false).Summary
	var disks []float64
	for _, match := range regexp.MustCompile(`([\d.]+) GiB of disk`).FindAllStringSubmatch(summary, -1) {
		gib, _ := strconv.ParseFloat(match[1], 64)
		disks = append(disks, gib)
	}
	if len(disks) != 2 || slices.Max(disks) > float64(m.downloadBytes)/(1<<30)+1 {
		t.Error(summary)
	}
}
