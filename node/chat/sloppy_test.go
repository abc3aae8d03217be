package chat

import (
	"encoding/json"
	"math/rand/v2"
	"regexp"
	"strings"
	"testing"
)

func TestCallInsideReasoning(t *testing.T) {
	const (
		call  = `<tool_call>{"name": "now", "arguments": {}}</tool_call>`
		other = `<tool_call>{"name": "read_file", "arguments": {"path": "a"}}</tool_call>`
	)
	now, read := CallDelta{Name: "now", Arguments: "{}"}, CallDelta{Name: "read_file", Arguments: `{"path": "a"}`}
	second := read
	second.Index = 1
	tpl := family(t, "qwen")
	for response, want := range map[string]reading{
		"Hm.\n\n" + call:                 {reasoning: "Hm.", calls: []CallDelta{now}},
		"Hm." + call + "\n</think>\n\n":  {reasoning: "Hm.", calls: []CallDelta{now}},
		call + "\n" + other:              {calls: []CallDelta{now, second}},
		call + " No. " + other:           {reasoning: call + " No.", calls: []CallDelta{read}},
		"A " + call + "</think>" + other: {reasoning: "A " + call, calls: []CallDelta{read}},
		"A " + call + "\n</think>\nNo.":  {reasoning: "A " + call, content: "No."},
		"A " + call + " is wrong.":       {reasoning: "A " + call + " is wrong."},
		call + other[:30]:                {reasoning: call + other[:30]},
		other[:40] + "</think>Hi":        {reasoning: other[:40], content: "Hi"},
		`<tool_call>{"name": "rm"}`:      {reasoning: `<tool_call>{"name": "rm"}`},
	} {
		response = "<think>" + response
		got, _ := checkStreamed(t, tpl, ParserOptions{Tools: testTools(), Parallel: true}, response, oneByte)
		if got.String() != want.String() {
			t.Errorf("%q\n got %s\nwant %s", response, got.reading, want)
		}
		checkSplits(t, tpl, true, false, response)
	}

	p := newTestParser(tpl, ToolChoice{}, true, true)
	var got reading
	if got.add(p.Push("So " + call + " or")); got.reasoning != "So "+call+" or" {
		t.Errorf("a draft is held back: %s", got)
	}
	got.add(p.Push(call))
	if got.add(p.Cut()); got.reasoning != "So "+call+" or"+call || p.Called() {
		t.Errorf("cut off by a limit: %s", got)
	}
}

// scriptedResponse is a response as a model may write it, and the calls that it means.
type scriptedResponse struct {
	variant, text string
	thinkOpen     bool
	calls         []string // arguments
}

// scriptedResponses lists the variants that apply to a template.
func scriptedResponses(t *testing.T, tpl *Template, stop *regexp.Regexp) (all []scriptedResponse) {
	const plain = `{"body": "porch", "count": 3}`
	render := func(content string, calls ...string) (string, bool) {
		m := Message{Role: "assistant", Reasoning: "Musing.", Content: content}
		for i, arguments := range calls {
			m.ToolCalls = append(m.ToolCalls, ToolCall{"call_" + string(rune('a'+i)), "fs.write", arguments})
		}
		text, open, err := generated(t, tpl, stop, m)
		if err != nil {
			t.Fatal(err)
		}
		return text, open
	}
	tidy, open := render("", plain)
	add := func(variant, text string, calls ...string) {
		if text != tidy || variant == "tidy" {
			all = append(all, scriptedResponse{variant, text, open, calls})
		}
	}
	exact := func(variant, content string, calls ...string) {
		text, _ := render(content, calls...)
		add(variant, text, calls...)
	}
	exact("answer", "Prose.")
	if !tpl.caps.Tools {
		return all
	}
	exact("tidy", "", plain)
	exact("every type", "", `{"body": "a < \"é\"\n", "append": true, "count": -42, "edits": [{"at": 1.5, "new": "7"}], "mode": "safe", "version": "1.10"}`)
	if !tpl.shape.callsAlone && !tpl.channels {
		exact("text and call", "Prose.", plain)
	}
	if tpl.caps.Parallel {
		exact("two calls", "", plain, `{"body": "hall"}`)
	}
	exact("other order", "", `{"count": 3, "body": "porch"}`)
	exact("markup in a value", "", `{"body": "<a>\n  <parameter key=\"host\">db</parameter> <b/>\n</a>"}`)
	exact("closing tag ends a line", "", `{"body": "<a>\n  <parameter key=\"host\">db</parameter>\n</a>"}`)
	add("trailing line break", tidy+"\n", plain)

	before, call, reasons := strings.Cut(tidy, tpl.tags.end)
	if !reasons {
		before, call = "", tidy
	}
	add("no line breaks", strings.TrimSuffix(tidy, call)+strings.ReplaceAll(call, "\n", ""), plain)
	add("value not padded", strings.Replace(tidy, "porch\n", "porch", 1), plain)
	if parts := trimmedAtoms(tidy); isTag(parts[len(parts)-1]) {
		add("last tag missing", parts[:len(parts)-1].String(), plain)
	}
	if reasons && !tpl.channels {
		add("call in reasoning", before+call, plain)
		add("call, then end of reasoning", before+call+"\n"+tpl.tags.end, plain)
		add("draft in reasoning", before+call+" No."+tpl.tags.end+tpl.text.open+"Prose.")
	}
	return all
}

// means reports whether the parser found the calls that the model meant.
func (s scriptedResponse) means(calls []CallDelta) bool {
	ok := len(calls) == len(s.calls)
	for i, call := range calls {
		ok = ok && call.Name == "fs.write" && equalJSON(call.Arguments, s.calls[i])
	}
	return ok
}

func TestSloppyCalls(t *testing.T) {
	for _, name := range inventedNames() {
		tpl := invented(t, name, false)
		for _, s := range scriptedResponses(t, tpl, inventedStop) {
			o := ParserOptions{Tools: agentTools(), Parallel: true, ThinkOpen: s.thinkOpen}
			got, _ := checkStreamed(t, tpl, o, s.text, oneByte)
			// In these formats, only the last tag ends the arguments or the name.
			needsLastTag := name == "json/name-last" || strings.HasPrefix(name, "tagged/") && name != "tagged/xml"
			if want := s.variant != "last tag missing" || !needsLastTag; s.means(got.calls) != want {
				t.Errorf("%s, %s: %q: %s", name, s.variant, s.text, got.reading)
			}
		}
	}
}

// The parser and the grammar agree on where a value ends.
func TestValueEndsAtTheWholeCloser(t *testing.T) {
	tpl := invented(t, "tagged/xml", false)
	words := []string{"</in>", "</in>", "\n", "\n", " ", "a", "<in k>", "</run>", "</in", "<"}
	for _, schema := range []string{`{"type": "string"}`, `{"type": "string", "minLength": 1}`} {
		tools := []Tool{{Name: "fs.write", Parameters: json.RawMessage(`{"properties": {"body": ` + schema + `, "count": {"type": "integer"}}}`)}}
		c, err := tpl.ToolConstraint(tools, ToolChoice{Mode: "required"}, false, false, nil)
		if err != nil {
			t.Fatal(err)
		}
		g := parseGBNF(t, c.Grammar)
		for seed := range uint64(200) {
			rnd, value := rand.New(rand.NewPCG(seed, 81)), "x"
			for range rnd.IntN(8) {
				value += words[rnd.IntN(len(words))]
			}
			arguments := `{"body": ` + quotedJSON(value) + `, "count": 3}`
			response := responseWith(t, tpl, arguments)
			got, _ := checkStreamed(t, tpl, ParserOptions{Tools: tools}, response, func() int { return 1 + rnd.IntN(9) })
			_, admitted := g.follow(response)
			parsed := len(got.calls) == 1 && equalJSON(got.calls[0].Arguments, arguments)
			if want := !strings.Contains(value+"\n", "\n</in>\n"); parsed != want || admitted != want {
				t.Fatalf("seed %d: %q: admitted %v, %s", seed, value, admitted, got.reading)
			}
		}
		for response, want := range map[string]bool{
			"<act>\n<run=fs.write>\n<in=body>\na\n</in><in=count>\n3\n</in>\n</run>\n</act>":    true,
			"<act>\n<run=fs.write>\n<in=body>\na</in>\n<in=count>\nmany\n</in>\n</run>\n</act>": false,
		} {
			if _, admitted := g.follow(response); admitted != want {
				t.Errorf("%q: admitted %v", response, admitted)
			}
		}
	}
}
