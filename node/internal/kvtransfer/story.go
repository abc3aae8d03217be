package kvtransfer

import (
	"tandem/internal/story"
	"tandem/node/internal/kvcache"
	"tandem/scheduler"
)

// recordOptions keeps the grounds of a decision for the request's story. mayAsk is as for chooseWay.
func (tr *Transfers) recordOptions(b *kvcache.Sequence, d scheduler.Decision, mayAsk bool) {
	ways := d.Ways
	var options []story.Option
	for i, w := range tr.named(ways) {
		options = append(options, story.Option{Method: story.Method(w.Kind), From: w.From, Seconds: w.Seconds, LinkSeconds: ways[i].LinkMs / 1000, Goodput: ways[i].Goodput})
	}
	b.Record(func(kv *story.KV) { kv.Options = options })
	if gain := d.FasterLink; gain.Ms > 0 {
		link := story.LinkEstimate{From: tr.fleet.Name(gain.Peer), Saved: gain.Ms / 1000, Of: d.EstimateMs / 1000}
		b.Record(func(kv *story.KV) { kv.FasterLink = link })
	}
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
