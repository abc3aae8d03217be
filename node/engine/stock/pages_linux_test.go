package stock

import (
	"os"
	"runtime/debug"
	"testing"

	"tandem/internal/platform"
	"tandem/node/engine"
	"tandem/node/engine/llama"
	"tandem/node/models/gguf/gguftest"
)

func takenMiB() int {
	debug.FreeOSMemory()
	_, taken := platform.ProcessMemory(os.Getpid())
	return int(taken >> 20)
}

// Four streams of 128 MiB each, in a pool of one.
func TestHostPoolTakesOnlyTheRowsInUse(t *testing.T) {
	if !platform.Overcommits() {
		t.Skip("this kernel commits all memory that is reserved")
	}
	const context, slack = 65536, 40 // MiB for the buffers, and for huge pages
	m := gguftest.Llama()
	m.Embedding, m.FF, m.HeadDim = 512, 256, 128
	for _, driver := range []engine.Driver{openDriver(t), llama.Driver()} {
		o := engine.LoadOptions{Path: writeModel(t, m.Q4KM(1024)), Context: context, KVPool: context, Sequences: 4, Batch: 16, Threads: 1}
		before := takenMiB()
		b, err := driver.Load(t.Context(), o)
		must(t, err)
		defer b.Close()
		info := b.Info()
		if info.KVPool != context || info.Sequences != 4 || info.KV.Bytes()*context != 128<<20 {
			t.Fatalf("%s: %+v", driver.ID(), info)
		}
		expect := func(when string, least, most int) {
			t.Helper()
			if got := takenMiB() - before; got < least || got > most {
				t.Errorf("%s takes %d MiB %s, want %d to %d", driver.ID(), got, when, least, most)
			}
		}
		expect("after the load", -slack, 2*slack) // memory of earlier tests may be freed meanwhile
		block := []engine.Rows{{Tokens: 1024, Data: make([]byte, 1024*info.KV.Bytes())}}
		for seq := range engine.SeqID(4) {
			for from := 0; from < context; from += 1024 {
				must(t, b.Import(seq, from, block))
			}
			expect("with a full pool", 128-slack, 128+slack)
			b.Remove(seq, 0)
		}
		for pos := range 20 {
			var batch engine.Batch
			batch.Add(1, pos, 0, true)
			must(t, b.Decode(&batch))
		}
		expect("for a short chat", -slack, slack)
	}
}
