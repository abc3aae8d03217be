package api

import (
	"maps"
	"testing"
)

func TestOllamaAcceptsLooseValues(t *testing.T) {
	c, err := decodeOllamaChat([]byte(`{"model":"m","messages":[` + hello + `],"options":{"num_ctx":4915.2,"seed":7.0},
		"tools":[{"type":"","function":{"name":"f","description":"first"}},{"function":{"name":"f"}}]}`))
	if err != nil || c.Context != 4915 || *c.Sampling.Seed != 7 || len(c.Tools) != 1 || c.Tools[0].Description != "first" || len(c.notes) != 2 {
		t.Errorf("%+v, %v", c, err)
	}
}

func TestLlamaBiasesAddUp(t *testing.T) {
	c, err := decodeLlamaCompletion([]byte(`{"prompt":"x","logit_bias":[[1,false],[1,false],[2,-1000],[3,1],[3,2]]}`))
	if err != nil || !maps.Equal(c.Sampling.LogitBias, map[int32]float64{1: -100, 2: -100, 3: 3}) || len(c.notes) != 1 {
		t.Errorf("%+v, %v", c, err)
	}
}

func TestJSONSchemaBesideGrammar(t *testing.T) {
	for fields, applies := range map[string]bool{
		`"json_schema":{}`:                                        true,
		`"json_schema":{},"grammar":""`:                           false,
		`"json_schema":{"type":"array"},"grammar":""`:             true,
		`"json_schema":{"type":"array"},"grammar":"root ::= [a]"`: false,
	} {
		for _, decode := range []func([]byte) (*call, error){decodeLlamaCompletion, decodeCompletions} {
			c, err := decode([]byte(`{"prompt":"x",` + fields + `}`))
			if err != nil || (c.Format.Schema != nil) != applies || (len(c.notes) == 0) != applies {
				t.Errorf("%s: %+v, %q, %v", fields, c.Format, c.notes, err)
			}
		}
	}
}
