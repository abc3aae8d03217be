package client

import (
	"maps"
	"slices"
)

// vLLMBudget is the field of vLLM's reasoning budget.
const vLLMBudget = "thinking_token_budget"

func (g *generation) reasoningOff() bool { return g.Think != nil && !*g.Think }

// adaptReasoning decides how the request's reasoning controls reach the server.
func (g *generation) adaptReasoning() {
	m := g.model
	if m.cannot(capThinking) {
		if g.Think != nil && *g.Think {
			g.warn("model %q does not support reasoning", g.Model)
		}
		g.Think = nil
		g.ThinkBudget = nil
	}
	if g.ThinkBudget != nil && (*g.ThinkBudget < 0 || g.Messages == nil) {
		g.ThinkBudget = nil
	}
	if g.ThinkBudget != nil && g.client.refused.has(m, featureBudget) {
		g.dropBudget()
	}
	if g.Think != nil && m.parsed != nil {
		g.TemplateArgs = m.parsed.ThinkingArguments(g.TemplateArgs, *g.Think)
	}
	g.adaptEffort()
	// Only llama-server shows its template. The others get OpenAI's level, which some templates
	// read instead of enable_thinking.
	takesLevel := m.Kind == VLLM || m.Kind == SGLang || m.Kind == Generic
	g.sendsEffortNone = takesLevel && g.reasoningOff() && g.Messages != nil && g.effort() == "" && !g.client.refused.has(m, featureEffortNone)
}

func (g *generation) dropBudget() {
	g.ThinkBudget = nil
	g.warn("the reasoning budget is ignored: upstream %s refuses it for this model; vLLM needs --reasoning-parser or --reasoning-config for it", g.client.name)
}

func (g *generation) openAIReasoning(body object) {
	args := object{}
	if g.Think != nil {
		args["thinking"] = *g.Think // as on tandem's own engines
	}
	maps.Copy(args, g.TemplateArgs)
	if g.Think != nil {
		args["enable_thinking"] = *g.Think
	}
	// A template's own "none" stays an argument: llama-server would not pass the field on to it.
	if level := g.effort(); commonEfforts[level] != "" {
		body[effortArg] = level
		delete(args, effortArg)
	}
	if g.sendsEffortNone {
		body[effortArg] = "none"
	}
	if g.model.Kind != LMStudio && len(args) > 0 {
		body["chat_template_kwargs"] = args
	} else if len(args) > 0 && slices.Contains(g.model.Capabilities, capThinking) {
		g.ignore("turning reasoning on or off")
	}
	if g.ThinkBudget != nil {
		g.openAIBudget(body, *g.ThinkBudget)
	}
}

func (g *generation) openAIBudget(body object, tokens int) {
	switch g.model.Kind {
	case Llama:
		body["thinking_budget_tokens"] = tokens
	case VLLM:
		body[vLLMBudget] = tokens
	case SGLang:
		body["custom_params"] = object{"thinking_budget": tokens}
		g.warn("upstream %s (SGLang) enforces the reasoning budget only if it runs with --enable-strict-thinking", g.client.name)
	default:
		g.ignore("the reasoning budget")
	}
}
