package event

import "tandem/internal/story"

// Transfer is the event as a fact of its request's story.
func (e KVMoved) Transfer() story.Transfer {
	t := story.Transfer{Method: story.ReadFetched, From: e.From, Layers: e.Layers, Bytes: e.Bytes, Seconds: e.Seconds}
	if e.Layers > 0 {
		t.Method = story.ReadShared
	} else if e.Made {
		t.Method = story.ReadRemote
	}
	overtaken := e.Outcome == "late" && t.Method == story.ReadFetched // by other peers
	if e.Outcome != "complete" && e.Blocks < e.Wanted && !overtaken {
		t.Failure = story.FailureOf(e.Outcome, e.Error)
	}
	return t
}
