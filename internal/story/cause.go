package story

import (
	"cmp"
	"fmt"
	"slices"

	"tandem/internal/units"
)

// cause explains an attempt's method in a sentence; "" if the reason is unknown or obvious.
func (a Attempt) cause() (Cause, string) {
	if t, ok := first(a.KV.Transfers, func(t Transfer) bool { return t.Failure != "" }); ok {
		return CauseTransferFailed, a.whyFailed(t)
	}
	switch method := a.method(); method {
	case ReadLocal, ReadCached:
		return a.whyAlone()
	case ReadRemote, ReadShared, ReadFetched:
		return a.whyHelped(method)
	}
	return "", ""
}

func (a Attempt) whyHelped(method Method) (Cause, string) {
	if method == ReadRemote && a.KV.Setting != "" {
		return CauseSetting, fmt.Sprintf(`The setting "disagg %s" asks for that.`, a.KV.Setting)
	}
	alone, compared := first(a.KV.Options, func(o Option) bool { return o.Method == ReadLocal })
	switch {
	case !compared || a.KV.Options[0].Method != method:
		return "", ""
	case a.KV.Options[0].Seconds >= alone.Seconds:
		return CauseRole, "That kept " + a.Machine + " free for writing."
	}
	text := fmt.Sprintf("The reading was expected to take %s that way, instead of %s on %s alone", units.Latency(a.KV.Options[0].Seconds), units.Latency(alone.Seconds), a.Machine)
	if took := (a.KV.Restore + a.Prefill).Seconds(); took > alone.Seconds {
		text += ", but it took " + units.Latency(took)
	}
	return CauseFaster, text + "."
}

func (a Attempt) whyAlone() (Cause, string) {
	options := a.KV.Options
	if len(options) > 0 && options[0].Method != ReadLocal { // the engine did not need the help
		return "", ""
	}
	if a.ownTokens() <= a.KV.MinTokens && a.KV.MinTokens > 0 {
		return CauseShort, ""
	}
	if slow, ok := first(options, func(o Option) bool { return o.losesByLink(options[0]) }); ok {
		link := "a link that is not measured yet"
		if slow.Goodput > 0 {
			link = "the " + units.LinkRate(slow.Goodput) + " link"
		}
		return CauseLink, fmt.Sprintf("Getting it from %s over %s would have taken about %s instead of %s.", slow.From, link, units.Latency(slow.Seconds), units.Latency(options[0].Seconds))
	}
	switch {
	case a.KV.Setting != "" && a.KV.Setting != "always":
		return CauseSetting, fmt.Sprintf(`The setting "disagg %s" keeps it there.`, a.KV.Setting)
	case len(options) > 1:
		best := slices.MinFunc(options[1:], func(a, b Option) int { return cmp.Compare(a.Seconds, b.Seconds) })
		text := fmt.Sprintf("With help from %s it would have taken about %s instead of %s", best.From, units.Latency(best.Seconds), units.Latency(options[0].Seconds))
		if best.Seconds < options[0].Seconds { // the gain is within the margin, or below the harm to other requests
			text += ", which was not worth that machine's time"
		}
		return CauseFaster, text + "."
	case a.KV.MinTokens > 0:
		return CauseAlone, "No other machine was ready to help with the reading."
	}
	return "", ""
}

// losesByLink reports whether the link makes an option slower than the chosen one. A remote prefill
// sends while it computes, so its link is to blame only if that alone takes too long.
func (o Option) losesByLink(chosen Option) bool {
	if o.Seconds <= chosen.Seconds {
		return false
	}
	return o.LinkSeconds > chosen.Seconds || o.Method == ReadFetched && o.Seconds-o.LinkSeconds < chosen.Seconds
}

// The reasons with which a helper leaves a shared prefill. They are sent between nodes.
const (
	HelperStopped  = "the helper is stopping"
	HelperPaused   = "the helper is paused"
	HelperUnloaded = "the helper has unloaded the model"
)

// FailureOf is a Transfer's Failure: the peer's own reason if that is a known one, or else the xfer.Outcome.
func FailureOf(outcome, reason string) string {
	if failures[reason] != "" {
		return reason
	}
	return outcome
}

// failures explains the values of FailureOf.
var failures = map[string]string{
	HelperStopped:   "it was stopped",
	HelperPaused:    "it was paused",
	HelperUnloaded:  "it unloaded the model",
	"missing":       "it did not have all of it",
	"busy":          "it was busy",
	"version":       "it runs an incompatible release",
	"mismatch":      "its cache has another format",
	"unknown_shape": "its cache has another format",
	"refused":       "it declined",
	"no_room":       "the cache had no room",
	"damaged":       "the data arrived damaged",
	"lost":          "the link to it stalled or broke",
	"cancelled":     "it or its link was too slow",
	"late":          "it or its link was too slow",
}

// whyFailed tells a peer that delivered a part from one that delivered nothing.
func (a Attempt) whyFailed(t Transfer) string {
	help := map[Method]struct {
		task, did string
		tokens    int
	}{
		ReadRemote:  {"read it", "read", a.Remote},
		ReadFetched: {"send it from its cache", "sent", a.Fetched},
		ReadShared:  {"help", "helped with", a.Shared},
	}[t.Method]
	why := failures[t.Failure]
	if t.Method == ReadShared && t.Failure == "cancelled" { // by the engine, not by a deadline
		why = ""
	}
	switch {
	case t.Bytes == 0 || help.tokens == 0:
		return fmt.Sprintf("%s was asked to %s, but %s.", t.peer(), cmp.Or(help.task, "help"), cmp.Or(why, "that ended early"))
	case why == "":
		return fmt.Sprintf("%s %s only a part.", t.peer(), help.did)
	}
	return fmt.Sprintf("%s %s only a part, because %s.", t.peer(), help.did, why)
}
