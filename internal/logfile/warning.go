package logfile

import (
	"regexp"
	"strconv"
	"strings"
)

const restHidden = " (the rest may quote the request; only its client was sent that)"

var (
	schemaPath = regexp.MustCompile(`\bschema at .*?: keyword "`)
	// beforeForeignText matches the words after which a message continues with the text of an upstream
	// server, a chat template, a schema or a grammar. Nothing shows where that text ends.
	beforeForeignText = regexp.MustCompile(`responded with status \d+|upstream \S+ says|natively failed|template refuses this conversation|(^|: )chat template(, line \d+|:)` +
		`|\bschema(: keyword "\w+"| at|:)|\bgrammar( line \d+|:)`)
	// quotedValue may have lost its closing quote to a length limit.
	quotedValue   = regexp.MustCompile(`(model |keyword )?"(\\.|[^"\\])*"?`)
	loggedWarning = regexp.MustCompile(` warning="(\\.|[^"\\\n])*"`)
)

// RedactWarning makes the warning that a client was sent fit for a record, which must hold no text of
// the request.
func RedactWarning(warning string) string {
	warning = schemaPath.ReplaceAllString(warning, `schema: keyword "`)
	var rest string
	if at := beforeForeignText.FindStringIndex(warning); at != nil {
		warning = warning[:at[1]]
		rest = restHidden
	}
	return quotedValue.ReplaceAllStringFunc(warning, func(value string) string {
		if strings.HasPrefix(value, `"`) {
			return hidden
		}
		return value
	}) + rest
}

// redactLoggedWarnings is for the lines of release 0.5.0, which logged warnings whole.
func redactLoggedWarnings(text string) string {
	return loggedWarning.ReplaceAllStringFunc(text, func(field string) string {
		name, value, _ := strings.Cut(field, "=")
		warning, _ := strconv.Unquote(value) // a damaged one is dropped
		return name + "=" + strconv.Quote(RedactWarning(warning))
	})
}
