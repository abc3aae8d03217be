package kvcache

import (
	"slices"
	"sync"

	"tandem/internal/story"
)

// facts are what a sequence contributes to its request's story.
type facts struct {
	sync.Mutex
	kv story.KV
}

// Record changes the sequence's facts. Any goroutine may call it.
func (b *Sequence) Record(change func(*story.KV)) {
	b.facts.Lock()
	defer b.facts.Unlock()
	change(&b.facts.kv)
}

// RecordTransfer adds a transfer that has ended.
func (b *Sequence) RecordTransfer(t story.Transfer) {
	b.Record(func(kv *story.KV) { kv.Transfers = append(kv.Transfers, t) })
}

func (b *Sequence) recordSource(found kvSpared) {
	b.Record(func(kv *story.KV) {
		if found[FromDisk] > 0 {
			kv.Source = story.Disk
		} else if found[FromRAM] > 0 {
			kv.Source = story.RAM
		}
	})
}

// Facts returns what has been recorded; nothing for nil. Any goroutine may call it.
func (b *Sequence) Facts() story.KV {
	if b == nil {
		return story.KV{}
	}
	b.facts.Lock()
	defer b.facts.Unlock()
	kv := b.facts.kv
	kv.Transfers = slices.Clone(kv.Transfers)
	kv.Restore = b.LastRestore().Wait
	return kv
}
