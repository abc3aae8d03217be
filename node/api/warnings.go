package api

import (
	"fmt"
	"net/http"
	"slices"
	"strings"

	"tandem/internal/clip"
	"tandem/node/api/internal/rawjson"
)

// warningHeader lists what was ignored, dropped or cut from a request that was served.
const warningHeader = "X-Tandem-Warning"

const surrogateWarning = "a lone UTF-16 surrogate was replaced by U+FFFD"

// Reasons for ignoring a field that several APIs share.
const (
	notStored      = "responses are not stored"
	oneTier        = "there is one service tier"
	alwaysCached   = "the prefix cache is automatic"
	fullReasoning  = "reasoning is returned in full"
	notImplemented = "not implemented"
)

// setWarning sets the header. Unknown fields come last, so they are what a full header loses.
func setWarning(w http.ResponseWriter, unknown, warnings []string) {
	if len(unknown) > 0 {
		warnings = append(slices.Clip(warnings), "unknown fields without effect: "+strings.Join(unknown, ", "))
	}
	text := headerText(strings.Join(warnings, "; "), 2*MaxWarning)
	if len(text) > MaxWarning {
		text = text[:MaxWarning-len("...")] + "..."
	}
	if text != "" {
		w.Header().Set(warningHeader, text)
	}
}

// warnOfOverruled adds a warning for Result.OverruledTokens to the header. It comes first, so that a
// full header keeps it. A stream has sent its headers by now, and gets a trailer.
func warnOfOverruled(w http.ResponseWriter, tokens int, streamed bool) {
	if tokens == 0 {
		return
	}
	h := w.Header()
	warnings := []string{fmt.Sprintf("the grammar overruled the model at %d of its tokens, so the response may not be what the model meant: "+
		"check that the prompt and the schema agree", tokens)}
	setWarning(w, nil, append(warnings, h.Values(warningHeader)...))
	if streamed && !strings.Contains(h.Get("Trailer"), warningHeader) {
		h.Set(http.TrailerPrefix+warningHeader, h.Get(warningHeader))
	}
}

// warn records a warning once.
func (d *decoder) warn(format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	if len(d.notes) < maxNotes && !slices.Contains(d.notes, text) {
		d.notes = append(d.notes, text)
	}
}

// ignored accepts a documented field that has no effect, with a warning unless its value is
// one of off. Fields with the same reason share a warning.
func (o *object) ignored(name, why string, off ...string) {
	if raw := o.take(name); raw == nil || isOneOf(raw, off) {
		return
	}
	field, reason := withoutIndexes(o.param(name)), " ignored: "+why
	for i, note := range o.notes {
		if fields, ok := strings.CutSuffix(note, reason); ok {
			if !slices.Contains(strings.Split(fields, ", "), field) {
				o.notes[i] = fields + ", " + field + reason
			}
			return
		}
	}
	o.warn("%s", field+reason)
}

// hint is oneOf for a field that a response can do without. Clients gain new values faster
// than nodes are upgraded, so an unknown one leaves into unchanged, with a warning.
func (o *object) hint(name string, into *string, values ...string) {
	var s string
	switch {
	case !o.text(name, &s, MaxBody):
	case slices.Contains(values, s):
		*into = s
	default:
		o.unknownValue(name, s)
	}
}

// tolerate runs read for a field that servers define differently. A value that read refuses is
// ignored with a warning.
func (o *object) tolerate(name string, read func()) {
	if o.err != nil {
		return
	}
	if read(); o.err != nil {
		o.err = nil
		o.unknownValue(name, show(o.take(name)))
	}
}

func (o *object) unknownValue(name, value string) {
	o.warn("%s ignored: %q is not a known value", withoutIndexes(o.param(name)), clip.Text(value, 40))
}

// allowedCallers accepts any tool that the model itself may call.
func (o *object) allowedCallers() {
	const name = "allowed_callers"
	callers, given := o.list(name, MaxParts)
	if given && !slices.ContainsFunc(callers, func(raw []byte) bool { return raw[0] == '"' && rawjson.Unquote(raw) == "direct" }) {
		o.bad(name, `%s must include "direct": only the model calls tools`, show(o.take(name)))
	}
	o.ignored(name, "only the model calls tools", `["direct"]`)
}

// isOneOf reports whether a value equals one of some short JSON literals, whatever its
// white space or the spelling of a number.
func isOneOf(raw []byte, literals []string) bool {
	if len(raw) > MaxIdentifier {
		return false
	}
	text := compact(raw)
	v, isNumber := parseNumber(raw)
	return slices.ContainsFunc(literals, func(literal string) bool {
		w, ok := parseNumber([]byte(literal))
		return text == literal || isNumber && ok && v == w
	})
}
