package api

import (
	"strconv"
	"strings"

	"tandem/internal/clip"
	"tandem/node/internal/contract"
)

// model reads the required name of a model.
func (o *object) model(name string) string {
	var model string
	switch {
	case !o.text(name, &model, MaxBody) || model == "":
		o.bad(name, "is required")
	case !ValidModelName(model):
		o.bad(name, "%s is not a valid model name", strconv.Quote(clip.Text(model, 100)))
	}
	return model
}

// optionalModel reads the name of a model; it returns "" for the default model.
func (o *object) optionalModel() string {
	raw := o.take("model")
	if raw != nil && string(raw) != `""` {
		return o.model("model")
	}
	return ""
}

// ollamaModel reads the name of a model under either of Ollama's two names.
func (o *object) ollamaModel() string {
	if m := o.find("model"); m == nil || string(m.raw) == `""` || string(m.raw) == "null" {
		if o.find("name") != nil {
			o.take("model")
			return o.model("name")
		}
	}
	o.take("name")
	return o.model("model")
}

// validDigest says whether s is sha256: and 64 lower-case hex digits.
func validDigest(s string) bool {
	digits, ok := strings.CutPrefix(s, "sha256:")
	if !ok || len(digits) != 64 {
		return false
	}
	for _, c := range []byte(digits) {
		if (c < '0' || c > '9') && (c < 'a' || c > 'f') {
			return false
		}
	}
	return true
}

// ValidModelName reports whether requests may name a model so.
func ValidModelName(s string) bool { return contract.ValidModelName(s) }
