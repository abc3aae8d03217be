package api

import (
	"tandem/node/chat"
)

// ollamaGenerate is POST /api/generate.
var ollamaGenerate = dialect{
	endpoint: "ollama_generate", idPrefix: "gen-", decode: decodeOllamaGenerate, refuse: refuseOllama,
	media: ndjson, stream: newOllamaGenerateStream, whole: wholeOllamaGenerate,
}

func decodeOllamaGenerate(body []byte) (*call, error) {
	o := decodeBody(body)
	c := &call{}
	c.Model = o.ollamaModel()
	o.ollamaPrompt(c)
	o.ollamaCommon(c)
	for _, name := range []string{"width", "height", "steps"} {
		o.unsupported(name, "image generation is not supported", "0")
	}
	o.finish(c)
	return c, o.err
}

// ollamaPrompt makes a conversation of the prompt, or with raw or a suffix a prompt
// without a template. Without any prompt the request only loads the model.
func (o *object) ollamaPrompt(c *call) {
	var prompt, suffix, system string
	var raw bool
	o.text("prompt", &prompt, MaxBody)
	o.text("suffix", &suffix, MaxBody)
	o.text("system", &system, MaxBody)
	o.flag("raw", &raw)
	const noTemplate = "cannot be combined with raw or suffix, which use no template"
	switch {
	case raw:
		o.unsupported("images", noTemplate, "[]")
		o.unsupported("system", noTemplate, `""`)
		o.unsupported("context", noTemplate, "[]")
	case suffix != "":
		o.unsupported("images", noTemplate, "[]")
		o.ignored("system", "suffix uses no template", `""`)
		o.unsupported("context", noTemplate, "[]")
	default:
		prompt = o.ollamaImages(prompt, false)
		c.History, c.ReturnTokens = o.optionalTokenIDs("context"), true
	}
	switch {
	case prompt == "" && suffix == "":
		c.LoadOnly = true
	case raw || suffix != "":
		c.Prompts = []Prompt{{Text: prompt, Suffix: suffix, Plain: suffix != ""}}
	default:
		if system != "" {
			c.Messages = append(c.Messages, chat.Message{Role: "system", Content: system})
		}
		c.Messages = append(c.Messages, chat.Message{Role: "user", Content: prompt})
	}
}
