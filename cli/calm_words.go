package cli

import (
	"cmp"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"

	"tandem/internal/clip"
	"tandem/node/engine"
)

// eventSentences words the events that are warnings or errors. $name is a field of the record, and
// its cause is appended.
var eventSentences = map[string]string{
	"engine_crashed":    "the engine of $model has crashed",
	"engine_retried":    "a request for $model is being retried",
	"kv_checked":        "cached KV of $model has failed its check",
	"kv_failed":         "the cache of $model could not be used",
	"leader_changed":    "the cluster's settings cannot be changed for now",
	"model_failed":      "$model could not be loaded",
	"pull_finished":     "$ref could not be pulled",
	"request_moved":     "$to took over a request from $from",
	"request_parked":    "a request for $model gave up its slot, because its app stopped reading",
	"request_refused":   "$node did not take a request",
	"state_rolled_back": "$message",
	"upstream_changed":  "the server $upstream is down",
}

// peerPrefix is the id and address with which the error of a link begins. The sentence has the name.
var peerPrefix = regexp.MustCompile(`^(node [0-9a-f]{8}( at \S+ \(\w+\) is gone)?: )+`)

var missingVoters = regexp.MustCompile(`^no quorum: .*, missing (.*?); `)

// passingVacancy reports whether the lack of a leader ends by itself once the machines are on, and
// words it. A machine that sleeps is no news.
func passingVacancy(reason string) (news string, passes bool) {
	const meanwhile = "; meanwhile chats work, and settings cannot be changed"
	if found := missingVoters.FindStringSubmatch(reason); found != nil {
		return "for " + found[1] + meanwhile, true
	}
	if strings.HasPrefix(reason, "no leader at the moment") {
		return "for the machines to choose their planner" + meanwhile, true
	}
	return "", strings.Contains(reason, "a change wakes")
}

// warningText is a record as a sentence, followed by its cause; "" if other rows already say it.
func warningText(r logRecord) string {
	kind := r.text("msg")
	cause := cmp.Or(r.text("error"), r.text("err"), r.text("reason"), r.text("problem"))
	_, passes := passingVacancy(cause)
	var text string
	switch {
	case kind == "leader_changed" && passes:
		return ""
	case kind == "engine_crashed" && r.text("cause") == engine.CrashStage:
		text = r.text("model") + " lost one of the machines that it is split over"
	case kind == "request_refused" && strings.Contains(peerPrefix.FindString(cause), "is gone"):
		return "" // the machine is shown as unreachable
	case kind == "admin_called":
		text = os.Expand("refused a call to $route from $from, because "+whyRefused(r), r.text)
	case eventSentences[kind] != "":
		text = os.Expand(eventSentences[kind], r.text)
		cause = peerPrefix.ReplaceAllString(cause, "")
	default:
		text = withAttributes(r)
	}
	if cause != "" {
		text += ": " + cause
	}
	return clip.Text(text, warningBytes)
}

func whyRefused(call logRecord) string {
	switch {
	case call.text("key") == "":
		return "it needs a key or the cluster secret"
	case call.text("status") == "401":
		return "the key $key is revoked"
	}
	return "the key $key does not allow it"
}

// withAttributes is a record's message, and those attributes that are text.
func withAttributes(r logRecord) string {
	text := r.text("msg")
	if isEvent := !strings.Contains(text, " "); isEvent {
		text = strings.ReplaceAll(text, "_", " ")
	}
	var details []string
	for _, key := range slices.Sorted(maps.Keys(r)) {
		value, _ := r[key].(string)
		said := slices.Contains([]string{"time", "level", "msg", "id", "code", "remedy", "stack", "error", "err", "reason", "problem"}, key)
		if value != "" && !said {
			details = append(details, key+" "+value)
		}
	}
	if len(details) > 0 {
		text += " (" + strings.Join(details, ", ") + ")"
	}
	return text
}
