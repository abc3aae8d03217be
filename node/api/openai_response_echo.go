package api

import (
	"encoding/json"

	"tandem/node/api/internal/rawjson"
)

// A response repeats some objects of its request. Open Responses requires members in them that a
// request may leave out. These functions add those to JSON that the decoder has accepted.

func echoReasoning(raw []byte) json.RawMessage {
	o := openEcho(raw)
	o.setDefault("effort", "null")
	o.setDefault("summary", "null")
	return o.appendTo(nil)
}

func echoText(raw []byte) json.RawMessage {
	o := openEcho(raw)
	o.setDefault("format", `{"type":"text"}`)
	if format := openEcho(o.take("format")); format.blockType() == "json_schema" {
		format.setDefault("name", `""`)
		format.setDefault("description", "null")
		format.setDefault("strict", "false")
		o.find("format").raw = format.appendTo(nil)
	}
	return o.appendTo(nil)
}

func echoTools(raw []byte) json.RawMessage {
	if raw == nil {
		return json.RawMessage("[]")
	}
	b := []byte{'['}
	for i, element := range rawjson.Elements(raw) {
		if i > 0 {
			b = append(b, ',')
		}
		tool := openEcho(element)
		if tool.blockType() == "function" {
			tool.setDefault("description", "null")
			tool.setDefault("parameters", "null")
			tool.setDefault("strict", "false")
		}
		b = tool.appendTo(b)
	}
	return append(b, ']')
}

// openEcho opens an object; nil is an empty one.
func openEcho(raw []byte) *object {
	o := &object{decoder: &decoder{}}
	if raw != nil {
		o.open(raw)
	}
	return o
}

// setDefault gives a JSON value to a member that is absent or null.
func (o *object) setDefault(name, value string) {
	switch m := o.find(name); {
	case m == nil:
		o.members = append(o.members, member{name: name, raw: []byte(value)})
	case m.raw[0] == 'n':
		m.raw = []byte(value)
	}
}

func (o *object) appendTo(b []byte) []byte {
	b = append(b, '{')
	for i, m := range o.members {
		if i > 0 {
			b = append(b, ',')
		}
		b = append(rawjson.AppendString(b, m.name), ':')
		b = append(b, m.raw...)
	}
	return append(b, '}')
}
