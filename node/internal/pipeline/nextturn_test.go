package pipeline_test

import (
	"fmt"
	"math"
	"testing"

	"tandem/internal/need"
	"tandem/node"
	"tandem/node/models/gguf"
	"tandem/node/models/gguf/gguftest"
	"tandem/node/nodetest"
)

// A follow-up prefills at most its own tokens plus two blocks, and gets the response that it gets
// without background prefill. The stock engine rounds by batch size, so a probability stands for the text.
func followUpAfterPause(t *testing.T, model *gguf.Writer, engine string, stages int) {
	const question = "Now weigh them."
	model.Set("tokenizer.chat_template", nodetest.DropsReasoning)
	file := gguftest.Files(model)[0]
	start := func(nodes, stages int, background string) []*nodetest.Node {
		return cluster(t, file, nodes, stages, func(c *node.Config) { c.Engine, c.Context, c.BackgroundPrefill = engine, 2048, background })
	}
	nodes := start(2, stages, "auto")
	entry := nodes[1] // it lacks the file
	entry.Until("it knows the model", func(node.Status) bool {
		status, _ := entry.Get("/v1/models/big")
		return status == 200
	})
	last := entry.Chat("", nodetest.ToolLoop().Body("big", `,"grammar":"root ::= [A-Z]{150}"`))
	nodes[0].UntilPrefilled("big")
	body := nodetest.ToolLoop().Add("assistant", last.Content).Add("user", question).Body("big", `,"max_tokens":12,"logprobs":true`)
	got, want := entry.Chat("", body), start(1, 0, "off")[0].Chat("", body)
	if most := len("#user\n"+question+"#\n#assistant\n") + 2*64; got.Prefilled > most || got.Prompt < 900 {
		t.Errorf("%+v, want at most %d tokens prefilled", got, most)
	}
	if engine == "embedded" && got.Content != want.Content || math.Abs(got.Logprob-want.Logprob) > 0.02 || got.Logprob == 0 {
		t.Errorf("%+v, want %+v", got, want)
	}
	t.Logf("%d of %d tokens prefilled; log-probability %.4f, without %.4f", got.Prefilled, got.Prompt, got.Logprob, want.Logprob)
	for _, n := range nodes {
		n.AtRest()
	}
}

func TestNextTurnOnAPipeline(t *testing.T) {
	slow(t)
	m := gguftest.Llama()
	m.Type = gguf.Q8_0 // these kernels do not round by batch size
	followUpAfterPause(t, m.Writer(), "embedded", 2)
}

func TestNextTurnOnTheStockEngine(t *testing.T) {
	need.Long(t)
	dir := need.Engine(t)
	for _, c := range []struct {
		family string
		stages int
	}{{"llama", 0}, {"llama", 2}, {"qwen35", 0}, {"qwen35", 2}, {"gemma4", 0}, {"gemma4", 2}} {
		t.Run(fmt.Sprint(c), func(t *testing.T) { followUpAfterPause(t, gguftest.Named(c.family, 0), dir, c.stages) })
	}
}
