package kvtransfer

import (
	"tandem/internal/story"
	"tandem/node/internal/kvcache"
	"tandem/scheduler"
)

// recordOptions keeps the grounds of a decision for the request's story. mayAsk is as for chooseWay.
func (tr *Transfers) recordOptions(b *kvcache.Sequence, ways []scheduler.Way, mayAsk bool) {
	var options []story.Option
	for i, w := range tr.named(ways) {
		options = append(options, story.Option{Method: story.Method(w.Kind), From: w.From, Seconds: w.Seconds, LinkSeconds: ways[i].LinkMs / 1000, Goodput: ways[i].Goodput})
	}
	b.Record(func(kv *story.KV) { kv.Options = options })
	if !mayAsk { // neither the prompt's length, the setting nor the other nodes decided
		return
	}
	rule := tr.fleet.Router.Disagg()
	b.Record(func(kv *story.KV) {
		kv.MinTokens = scheduler.DefaultTuning().FetchTokens
		if rule != scheduler.DisaggAuto {
			kv.Setting = string(rule)
		}
	})
}
