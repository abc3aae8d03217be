package api

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
)

const (
	agentTask = `{"type":"agent_message","id":"amsg_1","author":"/root","recipient":"/root/tests",
		"content":[{"type":"input_text","text":"Task: "},{"type":"encrypted_content","encrypted_content":"run them"}]}`
	ollamaSummary = `{"type":"ollama_compaction","version":1,"summary":"We fixed a.go.","standalone_names":{"2":{"name":"clock"}},"retained":[
		{"role":"assistant","content":"","tool_calls":[{"id":"c1","function":{"index":0,"name":"read","arguments":{"path":"b.go"}}}]},
		{"role":"tool","content":"package b","tool_call_id":"c1"},{"role":"tool","content":"noon","tool_name":"clock"}]}`
	searchTools     = `"tools":[{"type":"tool_search","execution":"client","description":"Finds tools.","parameters":{"type":"object"}},{"type":"function","name":"read"}]`
	searchAndResult = `{"type":"tool_search_call","call_id":"s1","execution":"client","status":"completed","arguments":{"query":"mail"}},
		{"type":"tool_search_output","call_id":"s1","execution":"client","status":"completed","tools":[{"type":"function","name":"read"},
			{"type":"namespace","name":"mail","tools":[{"type":"function","name":"send","defer_loading":true,"parameters":{"type":"object"}}]}]}`
)

func compactionItem(content string) string {
	return `{"type":"compaction","encrypted_content":` + strconv.Quote(content) + `}`
}

func TestResponsesReadsTheItemsOfAgents(t *testing.T) {
	for name, tc := range map[string]struct {
		items   string
		want    []string
		warning string
	}{
		"a message of an agent": {agentTask, []string{"user|The agent /root writes to the agent /root/tests:\nTask: run them||[]"}, ""},
		"an output without a call": {`{"type":"function_call_output","namespace":"app","name":"timer","output":"done"}`,
			[]string{"user|Output of the tool app__timer:\ndone||[]"}, ""},
		"a web search within a response": {`{"type":"reasoning","summary":[]},{"type":"web_search_call","id":"ws_1","status":"completed","action":{"type":"search","query":"q"}},
			{"role":"assistant","content":"Found."}`, []string{"assistant|Found.||[]"}, "web_search_call items are left out"},
		"a compaction": {compactionItem(ollamaSummary) + `,{"role":"user","content":"Go on."}`, []string{"user|Summary of the conversation so far:\nWe fixed a.go.||[]",
			`assistant|||[{c1 read {"path":"b.go"}}]`, "tool|package b|read|[]", "user|Output of the tool clock:\nnoon||[]", "user|Go on.||[]"}, ""},
		"a search of another server": {`{"type":"tool_search_call","call_id":null,"execution":"server","arguments":{}},{"type":"tool_search_output","call_id":null,"execution":"server","tools":[]}`,
			[]string{"assistant|||[{tool_search_call tool_search {}}]", "tool|No tool was found.|tool_search|[]"}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			c, err := decodeResponses([]byte(responseBody(`"input":[` + tc.items + `]`)))
			if err != nil {
				t.Fatal(err)
			}
			var got []string
			for _, m := range c.Messages {
				got = append(got, fmt.Sprintf("%s|%s|%s|%v", m.Role, m.Content, m.Name, m.ToolCalls))
			}
			if !slices.Equal(got, tc.want) {
				t.Errorf("got %q, want %q", got, tc.want)
			}
			warnings := strings.Join(slices.Concat(c.notes, c.warnings), "; ")
			if !strings.Contains(warnings, tc.warning) || (warnings == "") != (tc.warning == "") {
				t.Errorf("warnings: %s", warnings)
			}
		})
	}
}

func TestResponsesRefusesItemsThatItCannotRead(t *testing.T) {
	for _, tc := range []struct{ item, param, words string }{
		{compactionItem("gAAAAABo"), "input[0].encrypted_content", "start a new one"},
		{compactionItem(""), "input[0].encrypted_content", "start a new one"},
		{compactionItem(`{"type":"ollama_compaction","version":2,"summary":"s"}`), "input[0].encrypted_content", "start a new one"},
		{compactionItem(`{"type":"ollama_compaction","version":1,"summary":"s","retained":[1]}`), "input[0].encrypted_content.retained[0]", "an object"},
		{`{"type":"agent_message","author":"/root"}`, "input[0].content", "required"},
		{`{"type":"web_search_call"}`, "input", "add a message"},
		{`{"type":"tool_search_output","tools":[{"type":"function","name":"a b"}]}`, "input[0].tools[0].name", "1 to 128"},
	} {
		_, err := decodeResponses([]byte(responseBody(`"input":[` + tc.item + `]`)))
		wantFault(t, err, tc.param, tc.words)
	}
}

func TestFoundToolsCanBeCalledButAreNotListed(t *testing.T) {
	for tools, want := range map[string]string{
		searchTools:  "[read:false tool_search:false mail__send:true]",
		`"tools":[]`: "[read:false mail__send:false]",
	} {
		c, err := decodeResponses([]byte(responseBody(tools + `,"input":[` + searchAndResult + `,` + searchAndResult + `]`)))
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, tool := range c.Tools {
			got = append(got, fmt.Sprint(tool.Name, ":", tool.Deferred))
		}
		if fmt.Sprint(got) != want || len(c.notes)+len(c.warnings) > 0 {
			t.Errorf("tools %v, want %s; warnings %q %q", got, want, c.notes, c.warnings)
		}
		if result := c.Messages[1]; result.ToolCallID != "s1" || !strings.Contains(result.Content, `{"name":"mail__send","parameters":{"type":"object"}}`) {
			t.Errorf("the result of the search is %+v", result)
		}
	}
}

func TestResponsesReturnsACallOfTheToolSearch(t *testing.T) {
	n := start(t, Config{})
	n.generator.generate = func(_ context.Context, _ *Request, out Sink) (Result, error) {
		out.Accepted(accepted())
		for _, call := range []ToolCallDelta{{ID: "s2", Name: toolSearch, Arguments: `{"query":`}, {Arguments: "\n" + `"files"}`}, {Index: 1, ID: "c1", Name: "mail__send", Arguments: "{}"}} {
			if err := out.Delta(0, Delta{ToolCalls: []ToolCallDelta{call}}); err != nil {
				return Result{}, err
			}
		}
		return Result{}, out.Finish(0, Finish{Reason: "tool_calls"})
	}
	for _, stream := range []bool{false, true} {
		r := n.post("/v1/responses", responseBody(fmt.Sprintf(`%s,"stream":%v,"input":[%s]`, searchTools, stream, searchAndResult)))
		body := string(r.body)
		for _, want := range []string{
			`"type":"tool_search_call","status":"completed","call_id":"s2","execution":"client","arguments":{"query":"files"}}`,
			`"type":"function_call","status":"completed","call_id":"c1","namespace":"mail","name":"send","arguments":"{}"}`,
		} {
			if !strings.Contains(body, want) {
				t.Errorf("stream %v: %s lacks %s", stream, body, want)
			}
		}
		if stream && (strings.Count(body, "event: response.output_item.added") != 2 || strings.Count(body, "event: response.function_call_arguments.done") != 1) {
			t.Errorf("events: %s", body)
		}
	}
}
