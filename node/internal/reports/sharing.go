package reports

import (
	"tandem/internal/sharing"
	"tandem/node/engine"
)

// CapShare is the capability of a node that takes part in shared prefills.
const CapShare = "shared-prefill"

// SetSharing reports how a loaded model with a prefix cache can share a prefill.
func (l *ModelLoad) SetSharing(info engine.Info, st engine.Stats) {
	if l.Facts.NoSharing = info.Ranges == nil || st.NoRanges != ""; l.Facts.NoSharing {
		return
	}
	l.Sharing = sharing.Engine{Build: info.Engine, Layers: info.Layers, Width: info.Embedding, Batch: info.MicroBatch, ChunkMin: info.ChunkMin}
	if info.StateBytes > 0 {
		l.Sharing.StateEvery = engine.CheckpointInterval(info.StateBytes, info.KV.Bytes(), l.BlockTokens)
		l.Sharing.RowsEvery = rowsEvery(info)
	}
}

// rowsEvery is n if exactly every nth layer has KV rows, and otherwise 0.
func rowsEvery(info engine.Info) int {
	if len(info.Ranges.KV) == 0 {
		return 0
	}
	n := info.Layers / len(info.Ranges.KV)
	for i, layer := range info.Ranges.KV {
		if layer != (i+1)*n-1 {
			return 0
		}
	}
	return n
}
