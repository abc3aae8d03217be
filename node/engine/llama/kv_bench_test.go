package llama

import (
	"slices"
	"testing"
	"time"

	"tandem/node/engine"
	"tandem/node/models/gguf/gguftest"
)

// BenchmarkBlockIO reports the median time to import and export one block at the end of
// sequences of 1k and 128k tokens, in alternating rounds. The tiny models show the
// cost of bookkeeping, which larger blocks hide behind the copy.
func BenchmarkBlockIO(b *testing.B) {
	const context, size, run = 128 << 10, 64, 8
	wide := gguftest.Llama() // one of the 32 layers of Llama-3.1-8B
	wide.Name, wide.Layers, wide.Heads, wide.KVHeads, wide.HeadDim = "8B layer", 1, 8, 8, 128
	for _, g := range []gguftest.Model{gguftest.Llama(), gguftest.Gemma3(), wide} {
		b.Run(g.Name, func(b *testing.B) {
			m := loadWriter(b, g.Writer(), Options{Context: context, Sequences: 2, CompactWindow: true})
			block := []engine.Rows{{Tokens: size, Data: make([]byte, size*m.info.KV.Bytes())}}
			lengths := []int{1 << 10, context - run*size}
			timed := func(f func() error) float64 {
				start := time.Now()
				if err := f(); err != nil {
					b.Fatal(err)
				}
				return float64(time.Since(start)) / float64(time.Microsecond)
			}
			for seq, n := range lengths {
				for at := 0; at < n; at += size {
					timed(func() error { return m.Import(engine.SeqID(seq), at, block) })
				}
			}
			var imports, exports [2][]float64
			for b.Loop() {
				for i, n := range lengths {
					seq := engine.SeqID(i)
					for at := n; at < n+run*size; at += size {
						imports[i] = append(imports[i], timed(func() error { return m.Import(seq, at, block) }))
						exports[i] = append(exports[i], timed(func() error { return m.Export(seq, at, at+size, block[0].Data) }))
					}
					m.Remove(seq, n)
				}
			}
			for name, times := range map[string][2][]float64{"import": imports, "export": exports} {
				short, long := median(times[0]), median(times[1])
				b.ReportMetric(short, name+"-1k-µs")
				b.ReportMetric(long, name+"-128k-µs")
				b.ReportMetric(long/short, name+"-ratio")
			}
		})
	}
}

func median(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }
