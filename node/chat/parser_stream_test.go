package chat

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"unicode/utf8"
)

// streamed is a response as a streaming client joins it.
type streamed struct {
	reading
	unfinished string
	pieces     []string // of arguments
	finish     string   // if the engine's reason is stop
}

// readStreamed parses a response with Stream set. size gives the length of each piece of input.
func readStreamed(t testing.TB, tpl *Template, o ParserOptions, response string, size func() int) (s streamed) {
	o.Stream, o.Source = true, rand.NewPCG(1, 2)
	p := tpl.NewParser(o)
	add := func(deltas []Delta) {
		for _, d := range deltas {
			if d.Call != nil {
				s.pieces = append(s.pieces, d.Call.Arguments)
			}
			if last := len(s.calls) - 1; d.Call != nil && d.Call.Index == last && d.Call.ID+d.Call.Name == "" {
				s.calls[last].Arguments += d.Call.Arguments
				continue
			}
			if n := len(s.calls); n > 0 && !json.Valid([]byte(s.calls[n-1].Arguments)) {
				t.Fatalf("%q: %+v interrupts a call", response, d)
			}
			s.add([]Delta{d})
		}
	}
	for rest := response; rest != ""; {
		n := min(size(), len(rest))
		add(p.Push(rest[:n]))
		rest = rest[n:]
	}
	add(p.Close())
	s.unfinished, s.finish = p.Unfinished(), p.FinishReason("stop")
	return s
}

// checkStreamed holds for any text: streaming gives the unstreamed result, or a beginning of it
// and then a call that no client can take for complete.
func checkStreamed(t testing.TB, tpl *Template, o ParserOptions, response string, size func() int) (streamed, reading) {
	t.Helper()
	var whole reading
	o.Source = rand.NewPCG(1, 2)
	p := tpl.NewParser(o)
	whole.add(append(p.Push(response), p.Close()...))
	got := readStreamed(t, tpl, o, response, size)
	ok := reflect.DeepEqual(got.reading, whole)
	if last := len(got.calls) - 1; got.unfinished != "" {
		ok = got.calls[last].Name == got.unfinished && !json.Valid([]byte(got.calls[last].Arguments)) && got.finish == "stop" &&
			strings.HasPrefix(whole.content, got.content) && strings.HasPrefix(whole.reasoning, got.reasoning) &&
			last <= len(whole.calls) && (last == 0 || reflect.DeepEqual(got.calls[:last], whole.calls[:last]))
	}
	if !ok {
		t.Fatalf("%q\nstreamed %s, unfinished %q\n   whole %s", response, got.reading, got.unfinished, whole)
	}
	return got, whole
}

func oneByte() int { return 1 }

// randomArguments are valid for fs.write. Their strings are made of what the formats treat specially.
func randomArguments(rnd *rand.Rand) string {
	words := []string{"word", " ", "\n", "\t", `"`, "'", `\`, `\u00e9`, "é", "😀", "<", "</", "<|", "]]", "{", "}", "[", ")", ",", ":", "=", "7", "null", "\x7f"}
	text := func() (s string) {
		for range rnd.IntN(12) {
			s += words[rnd.IntN(len(words))]
		}
		return quotedJSON(s)
	}
	members := []string{`"body": ` + text()}
	for _, member := range []string{`"append": false`, fmt.Sprintf(`"count": %d`, rnd.IntN(2000)-1000), `"version": ` + text(),
		`"edits": [{"at": 1.5, "new": ` + text() + `}, {"at": 2}]`} {
		if rnd.IntN(2) == 0 {
			members = append(members, member)
		}
	}
	rnd.Shuffle(len(members), func(i, j int) { members[i], members[j] = members[j], members[i] })
	return "{" + strings.Join(members, ", ") + "}"
}

// checkStreaming has a template write random calls, and streams them in random pieces, whole
// and cut off. It returns how many calls it compared.
func checkStreaming(t *testing.T, tpl *Template, stop *regexp.Regexp, rounds int) (compared int) {
	respond := func(arguments ...string) (string, ParserOptions) {
		m, o := Message{Role: "assistant", Reasoning: "Musing."}, ParserOptions{Tools: agentTools(), Parallel: true}
		var generic []string
		for i, a := range arguments {
			m.ToolCalls = append(m.ToolCalls, ToolCall{fmt.Sprint("call_", i), "fs.write", a})
			generic = append(generic, `{"name": "fs.write", "arguments": `+a+`}`)
		}
		if tpl.format.name() == "generic" {
			return `{"tool_calls": [` + strings.Join(generic, ", ") + `]}`, o
		}
		response, open, err := generated(t, tpl, stop, m)
		if err != nil {
			t.Fatal(err)
		}
		o.ThinkOpen = open
		return visible(tpl, response), o
	}
	for seed := range uint64(rounds) {
		rnd := rand.New(rand.NewPCG(seed, 36))
		arguments := []string{randomArguments(rnd)}
		if tpl.caps.Parallel && seed%2 == 1 {
			arguments = append(arguments, randomArguments(rnd))
		}
		response, o := respond(arguments...)
		for _, most := range []int{1, 5, 40, len(response)} {
			size := func() int { return 1 + rnd.IntN(most) }
			got, whole := checkStreamed(t, tpl, o, response, size)
			if got.unfinished != "" && whole.content == "" {
				t.Fatalf("seed %d: %q is unfinished: %s", seed, response, got.reading)
			}
			compared += len(whole.calls)
			cut, _ := checkStreamed(t, tpl, o, response[:rnd.IntN(len(response))], size)
			for i, call := range cut.calls {
				if got.unfinished == "" && !strings.HasPrefix(whole.calls[i].Arguments, call.Arguments) {
					t.Fatalf("seed %d: %q cut off: %s", seed, response, cut.reading)
				}
			}
		}
	}

	long := quotedJSON(strings.Repeat("if a < b { é() }\n", 30))
	for _, arguments := range []string{`{"count": 1, "body": ` + long + `}`, `{"body": "", "edits": [{"at": 1, "new": ` + long + `}]}`} {
		response, o := respond(arguments)
		if f, ok := tpl.format.(*derivedFormat); ok && (len(f.head) == 0 || f.notation != nil && f.notation.Item != "" && strings.Contains(arguments, "edits")) {
			continue // the name comes last, or a value is made of tags
		}
		got, _ := checkStreamed(t, tpl, o, response, oneByte)
		for _, piece := range got.pieces {
			if len(piece) > 40 || !utf8.ValidString(piece) && !strings.Contains(response, piece) {
				t.Fatalf("%q has the piece %q", response, piece)
			}
		}
	}
	return compared
}

func TestStreamedArgumentsEqualUnstreamed(t *testing.T) {
	const rounds = 8
	check := func(t *testing.T, tpl *Template, stop *regexp.Regexp) {
		if n := checkStreaming(t, tpl, stop, rounds); n < 2*rounds {
			t.Errorf("only %d calls were compared", n)
		}
	}
	eachTemplate(t, func(t *testing.T, tpl *Template) {
		stop := stopTokens
		if strings.HasSuffix(t.Name(), "/r1.jinja") { // its calls contain another model's stop token
			stop = regexp.MustCompile("<end>")
		}
		check(t, tpl, stop)
	})
	for i, name := range inventedNames() {
		t.Run(name, func(t *testing.T) { check(t, invented(t, name, i%2 == 1), inventedStop) })
	}
}

func TestCallThatFailsWhileStreamed(t *testing.T) {
	const now = `<tool_call>{"name": "fs.write", "arguments": {}}</tool_call>`
	for _, c := range []struct{ template, response, want, unfinished string }{
		{"qwen", `So.<tool_call>{"name": "fs.write", "arguments": {"body": "a`, `says "So." calls 0:fs.write({"body": "a)`, "fs.write"},
		{"qwen", `<tool_call>{"name": "fs.write", "arguments": {"body": "a"}`, `calls 0:fs.write({"body": "a")`, "fs.write"},
		{"qwen", now + `<tool_call>{"name": "fs.write", "arguments": {a}}</tool_call> Done.` + now, `calls 0:fs.write({}) calls 1:fs.write({a)`, "fs.write"},
		{"qwen", `<tool_call>{"name": "fs.write", "arguments": {"a": 1}, "arguments": {}}`, `calls 0:fs.write({"a": 1)`, "fs.write"},
		{"qwen", `<tool_call>{"name": "fs.write", "arguments": {}, "name": "fs.write-all/v2"}`, `calls 0:fs.write({)`, "fs.write"},
		{"harmony", `<|channel|>commentary to=functions.fs.write<|message|>{} x<|call|>`, `calls 0:fs.write({)`, "fs.write"},
		{"python/list", `<|do|>[fs.write(body=open("f"))]`, `calls 0:fs.write({"body":)`, "fs.write"},
		{"tagged/xml", "<act><run=fs.write><in=edits>[1, oops]</in></run></act>", `calls 0:fs.write({"edits":[1,)`, "fs.write"},
		{"tagged/xml", "<act><run=fs.write><in=body>a\n</in>\noops", `calls 0:fs.write({"body":"a")`, "fs.write"},

		// Nothing has been sent, so these are as without streaming.
		{"qwen", `<tool_call>{"name": "rm", "arguments": {}}`, `says "<tool_call>{\"name\": \"rm\", \"arguments\": {}}"`, ""},
		{"qwen", `<tool_call>{"name": "fs.write", "argu`, `says "<tool_call>{\"name\": \"fs.write\", \"argu"`, ""},
		{"qwen", `<tool_call>{"arguments": {"a": 1}, "name": "fs.write"}`, `calls 0:fs.write({"a": 1})`, ""},
		{"python/list", `<|do|>[fs.write("positional")]`, `says "<|do|>[fs.write(\"positional\")]"`, ""},
	} {
		load := func() *Template { return family(t, c.template) }
		if inventedCalls[c.template] != "" {
			load = func() *Template { return invented(t, c.template, false) }
		}
		got, _ := checkStreamed(t, load(), ParserOptions{Tools: agentTools(), Parallel: true}, c.response, oneByte)
		if got.String() != c.want || got.unfinished != c.unfinished {
			t.Errorf("%q: %s, unfinished %q", c.response, got.reading, got.unfinished)
		}
	}
}

// Where tags carry no type, a value is streamed once no schema branch can make it anything else.
func TestStreamedTypesOfTaggedValues(t *testing.T) {
	tpl := invented(t, "tagged/xml", false)
	const union = `{"oneOf": [{"properties": {"k": {"const": "s"}, "v": {"type": "string"}}}, {"properties": {"k": {"const": "n"}, "v": {"type": "number"}}}]}`
	for _, c := range []struct{ schema, body, early, want string }{
		{`{"properties": {"v": {"type": ["string", "null"]}}}`, "<in=v>null</in>", `{"v":null`, `{"v":null}`},
		{`{"properties": {"v": {"type": ["string", "null"]}}}`, "<in=v>null and void</in>", `{"v":"null and void"`, `{"v":"null and void"}`},
		{`{}`, "<in=v>[1] is a list</in>", `{"v":"[1] is a list"`, `{"v":"[1] is a list"}`},
		{union, "<in=v>7</in><in=k>s</in>", `{"v":`, `{"v":"7","k":"s"}`},
		{union, "<in=v>7</in><in=k>n</in>", `{"v":`, `{"v":7,"k":"n"}`},
		{union, "<in=k>s</in><in=v>two words</in>", `{"k":"s","v":"two words"`, `{"k":"s","v":"two words"}`},
	} {
		o := ParserOptions{Tools: []Tool{{Name: "f", Parameters: json.RawMessage(c.schema)}}}
		got, _ := checkStreamed(t, tpl, o, "<act><run=f>"+c.body+"</run></act>", oneByte)
		if early := strings.Join(got.pieces[:len(got.pieces)-1], ""); early != c.early || got.calls[0].Arguments != c.want {
			t.Errorf("%s: %q", c.body, got.pieces)
		}
	}
}
