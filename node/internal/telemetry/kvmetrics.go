package telemetry

import (
	"github.com/prometheus/client_golang/prometheus"

	"tandem/kvstore"
	"tandem/node/internal/kvcache"
)

// kvCollector reads the tiers of kept KV blocks when it is scraped.
type kvCollector struct {
	source func() kvstore.Stats
	tiers  []kvFigure // one sample per tier
	rest   []kvFigure

	spared                func() [kvcache.Sources]kvcache.Savings
	sparedTokens, seconds *prometheus.Desc
}

// kvFigure is one number of the tiers, or of the store.
type kvFigure struct {
	desc *prometheus.Desc
	kind prometheus.ValueType
	tier func(kvstore.TierStats) float64
	all  func(kvstore.Stats) float64
}

func newKVCollector(source func() kvstore.Stats, spared func() [kvcache.Sources]kvcache.Savings) *kvCollector {
	c := &kvCollector{source: source, spared: spared,
		sparedTokens: prometheus.NewDesc("tandem_kv_spared_tokens_total", "Prompt tokens restored from the prefix cache, by source: ram, disk, peer.", []string{"tier"}, nil),
		seconds:      prometheus.NewDesc("tandem_kv_spared_seconds_total", "Estimated prefill time saved by the prefix cache.", []string{"tier"}, nil)}
	tier := func(kind prometheus.ValueType, name, help string, value func(kvstore.TierStats) float64) {
		c.tiers = append(c.tiers, kvFigure{desc: prometheus.NewDesc("tandem_kv_"+name, help, []string{"tier"}, nil), kind: kind, tier: value})
	}
	all := func(kind prometheus.ValueType, name, help string, value func(kvstore.Stats) float64) {
		c.rest = append(c.rest, kvFigure{desc: prometheus.NewDesc("tandem_kv_"+name, help, nil, nil), kind: kind, all: value})
	}
	gauge, counter := prometheus.GaugeValue, prometheus.CounterValue
	tier(gauge, "blocks", "KV blocks in the tier.", func(t kvstore.TierStats) float64 { return float64(t.Blocks) })
	tier(gauge, "bytes", "Bytes used by the tier; for disk, as allocated by the file system.", func(t kvstore.TierStats) float64 { return float64(t.Bytes) })
	tier(gauge, "budget_bytes", "Size limit of the tier.", func(t kvstore.TierStats) float64 { return float64(t.Budget) })
	tier(counter, "hits_total", "Blocks found in this tier and in no faster one.", func(t kvstore.TierStats) float64 { return float64(t.Hits) })
	tier(counter, "misses_total", "Blocks found neither in this tier nor in a faster one.", func(t kvstore.TierStats) float64 { return float64(t.Misses) })
	tier(counter, "hit_tokens_total", "Tokens in the blocks found.", func(t kvstore.TierStats) float64 { return float64(t.TokensHit) })
	tier(counter, "written_bytes_total", "Block bytes written to the tier.", func(t kvstore.TierStats) float64 { return float64(t.BytesIn) })
	tier(counter, "read_bytes_total", "Block bytes read from disk.", func(t kvstore.TierStats) float64 { return float64(t.BytesOut) })
	tier(counter, "evictions_total", "Blocks evicted.", func(t kvstore.TierStats) float64 { return float64(t.Evictions) })
	tier(counter, "refusals_total", "Blocks rejected because the tier was full.", func(t kvstore.TierStats) float64 { return float64(t.Refusals) })
	tier(counter, "corrupt_total", "Blocks deleted after failing verification.", func(t kvstore.TierStats) float64 { return float64(t.Corrupt) })
	all(gauge, "queue_bytes", "Block bytes queued for writing to disk.", func(s kvstore.Stats) float64 { return float64(s.Queue.Bytes) })
	all(counter, "queue_drops_total", "Blocks dropped from the disk write queue.", func(s kvstore.Stats) float64 { return float64(s.Queue.Drops) })
	return c
}

// Describe implements prometheus.Collector.
func (c *kvCollector) Describe(ch chan<- *prometheus.Desc) {
	for _, f := range append(c.tiers, c.rest...) {
		ch <- f.desc
	}
	ch <- c.sparedTokens
	ch <- c.seconds
}

// Collect implements prometheus.Collector.
func (c *kvCollector) Collect(ch chan<- prometheus.Metric) {
	s := c.source()
	for _, f := range c.tiers {
		ch <- prometheus.MustNewConstMetric(f.desc, f.kind, f.tier(s.RAM), "ram")
		ch <- prometheus.MustNewConstMetric(f.desc, f.kind, f.tier(s.Disk), "disk")
	}
	for _, f := range c.rest {
		ch <- prometheus.MustNewConstMetric(f.desc, f.kind, f.all(s))
	}
	for i, s := range c.spared() {
		place := [kvcache.Sources]string{kvcache.FromRAM: "ram", kvcache.FromDisk: "disk", kvcache.FromPeer: "peer"}[i]
		ch <- prometheus.MustNewConstMetric(c.sparedTokens, prometheus.CounterValue, float64(s.Tokens), place)
		ch <- prometheus.MustNewConstMetric(c.seconds, prometheus.CounterValue, s.Seconds, place)
	}
}
