package api

import (
	"strings"
	"testing"
)

func TestResponsesHaveTheMembersOfOpenResponses(t *testing.T) {
	n := start(t, Config{})
	for fields, want := range map[string]string{
		`"tools":[{"type":"function","name":"a"}, {"type":"web_search"}]`: `"tools":[{"type":"function","name":"a","description":null,"parameters":null,"strict":false},{"type":"web_search"}]`,
		`"tools":[{"strict":true,"type":"function","name":"a"}]`:          `"tools":[{"strict":true,"type":"function","name":"a","description":null,"parameters":null}]`,
		`"text":{"format":{"type":"json_schema","name":"a","schema":{}}}`: `"schema":{},"description":null,"strict":false}}`,
		`"text":{"format":null}`:                       `"text":{"format":{"type":"text"}}`,
		`"reasoning":{"effort":"low"}`:                 `"reasoning":{"effort":"low","summary":null}`,
		`"presence_penalty":0.5,"frequency_penalty":9`: `"presence_penalty":0.5,"frequency_penalty":0,"top_logprobs":0,"max_tool_calls":null`,
		`"prompt_cache_key":"k"`:                       `"service_tier":"default","safety_identifier":null,"prompt_cache_key":"k"`,
	} {
		for stream, responses := range map[string]int{"false": 1, "true": 3} {
			r := n.post("/v1/responses", responseBody(`"input":"hi","stream":`+stream+","+fields))
			if strings.Count(r.body, want) < responses {
				t.Errorf("%s: want %s in %s", fields, want, r.body)
			}
		}
	}
}

func FuzzResponseEcho(f *testing.F) {
	f.Add(`{"input":"a","tools":[ {"type":"function","name":"a","\"":1} ],"reasoning":{},"text":{"format":{"type":"json_object"}}}`)
	f.Fuzz(func(t *testing.T, body string) {
		c, err := decodeResponses([]byte(body))
		if err != nil {
			return
		}
		if _, err := marshal(newResponse(c, Accepted{})); err != nil {
			t.Error(err)
		}
	})
}
