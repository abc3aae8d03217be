package llama

import (
	"errors"
	"io"
	"os"
	"testing"
	"time"

	"tandem/node/engine"
	"tandem/node/models/gguf/gguftest"
)

// BenchmarkGPUTiming reports the times that the engine measures on a GPU as median
// ratios to the wall time that a reader sees. TANDEM_TEST_GPU is as for TestGPU.
func BenchmarkGPUTiming(b *testing.B) {
	dir := os.Getenv("TANDEM_TEST_GPU")
	if dir == "" {
		b.Skip("TANDEM_TEST_GPU names no directory of GPU backends")
	}
	LoadBackends(dir)
	m := loadWriter(b, gguftest.Llama().Writer(), Options{GPULayers: -1})
	if m.pace != nil {
		b.Fatalf("no GPU among %+v", Devices())
	}
	e := engine.New(m, engine.Config{Parallel: 1})
	defer e.Close(b.Context())
	var prefill, decode, step []float64
	for b.Loop() {
		e.ForgetRates()
		start := time.Now()
		s, err := e.Submit(b.Context(), engine.Request{Tokens: randomTokens(1, 400), MaxTokens: 33, NoReuse: true, Sampling: endless()})
		if err != nil {
			b.Fatal(err)
		}
		_, err = s.Next(b.Context())
		first := time.Now()
		for err == nil {
			_, err = s.Next(b.Context())
		}
		if !errors.Is(err, io.EOF) {
			b.Fatal(err)
		}
		rest, r := time.Since(first).Seconds(), s.Result()
		prefill = append(prefill, r.Prefill.Seconds()/first.Sub(start).Seconds())
		decode = append(decode, r.Decode.Seconds()/rest)
		step = append(step, e.Stats().StepTime.Seconds()*float64(r.Generated-1)/rest)
	}
	b.ReportMetric(median(prefill), "prefill/wall")
	b.ReportMetric(median(decode), "decode/wall")
	b.ReportMetric(median(step), "step/wall")
}
