package chat

import (
	"regexp"
	"strings"
)

// Some templates describe tools, and how to call them, but never read a message's tool_calls:
// their authors expect a call to come back as the text that the model wrote.

// withCallsInContent prepends to such a template the code that writes calls into the content.
func withCallsInContent(source string, o Options) string {
	switch {
	case needsCallsInContent(source, o):
		return callsInContent + source
	case strings.Contains(source, "tools") && !strings.Contains(source, "tool_calls") && hermesExample.MatchString(source):
		return hermesCallsInContent + source
	}
	return source
}

// hermesExample matches an instruction that shows a call in the hermes format. In a template's
// source, its quotes and line breaks may be escaped.
var hermesExample = regexp.MustCompile(hermesOpen + `(?:\s|\\n)*\{\s*\\?["']name\\?["']:[^{}]*["']arguments\\?["']:`)

const hermesCallsInContent = `{%- set tdm = namespace(messages=[], content='') -%}` +
	`{%- for m in messages -%}` +
	`{%- set tdm.content = m.content -%}` +
	`{%- for call in (m.tool_calls or []) if m.content is string -%}` +
	`{%- set tdm.content = tdm.content ~ ('\n' if tdm.content else '') ~ '` + hermesOpen + `\n{"name": ' ~ call.function.name | tojson ~ ` +
	`', "arguments": ' ~ call.function.arguments | tojson ~ '}\n` + hermesEnd + `' -%}` +
	`{%- endfor -%}` +
	`{%- set _ = tdm.messages.append(dict(m, content=tdm.content)) -%}` +
	`{%- endfor -%}` +
	`{%- set messages = tdm.messages %}`
