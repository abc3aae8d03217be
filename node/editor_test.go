package node_test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"tandem/node"
)

func TestRequestsOfLlamaVim(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		model := says("a\n  bcdefg\n  h\nend")
		model.StepTime = 100 * time.Millisecond
		n := startVirtual(t, model, func(c *node.Config) { c.Speculate = "off" })
		const infill = `"input_prefix":"x","input_suffix":"","response_fields":["content","stop_type","truncated"],`
		for _, tc := range [][3]string{
			{"/infill", infill + `"n_indent":2`, `{"content":"a\n  bcdefg\n  h\n","stop_type":"limit","truncated":false}`},
			{"/infill", infill + `"t_max_predict_ms":500`, `{"content":"a\n  bcdefg\n","stop_type":"limit","truncated":false}`},
			{"/infill", infill + `"n_indent":0,"t_max_predict_ms":-1`, `\nend","stop_type":"eos"`},
			{"/v1/chat/completions", `"model":"","n_predict":0,"messages":[{"role":"user","content":"hi"}]`, `"completion_tokens":1,`},
		} {
			if _, header, got := n.Post(tc[0], "{"+tc[1]+"}"); !strings.Contains(got, tc[2]) || header.Get("X-Tandem-Warning") != "" {
				t.Errorf("%s: got %s with %v, want %s", tc[1], got, header, tc[2])
			}
		}
	})
}
