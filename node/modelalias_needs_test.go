package node_test

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"image"
	"image/png"
	"net/http"
	"strings"
	"testing"

	"tandem/internal/household"
	"tandem/node/models/gguf/gguftest"
)

// warned checks that a model answers, and that the response has a warning.
func (a aliasHouse) warned(path, body, model, warning string) {
	a.t.Helper()
	header, _ := a.post(a.hub, path, body)
	if header.Get("X-Tandem-Model") != model || !strings.Contains(header.Get("X-Tandem-Warning"), warning) {
		a.t.Errorf("%s: want %s with the warning %q, got %v", path, model, warning, header)
	}
}

func ollamaChatWith(model, messages, more string) string {
	return fmt.Sprintf(`{"model":%q,"stream":false,"options":{"num_predict":2},"messages":[%s]%s}`, model, messages, more)
}

func TestAliasChoosesAModelThatReasons(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		deep := gguftest.Qwen3()
		deep.Template += "{% if enable_thinking %}<think>{% endif %}"
		a := startAliasHouse(t, h, household.Spec{}, household.Spec{Flags: modelFlag(t, h, "deep", deep.Writer())}, 0)
		a.set("helper", 0, "tiny", "deep")
		if _, shown := a.post(a.hub, "/api/show", `{"model":"helper"}`); !strings.Contains(shown, `"thinking"]`) {
			t.Errorf("the alias does not offer reasoning: %s", shown)
		}
		const hi = `{"role":"user","content":"hi"}`
		a.expect("/api/chat", ollamaChatWith("helper", hi, ""), "tiny", "")
		a.expect("/api/chat", ollamaChatWith("helper", hi, `,"think":true`), "deep", "tiny: it lacks the capability thinking")
		a.expect("/v1/chat/completions", chatWith("helper", "hi", `,"max_tokens":2,"reasoning_effort":"high"`), "deep", "thinking")
		a.refused("/api/chat", ollamaChatWith("coder", hi, `,"think":true`), http.StatusBadRequest, "does not support thinking") // none of its models reasons

		a.pause(true)
		a.warned("/api/chat", ollamaChatWith("helper", hi, `,"think":true`), "tiny", "does not support reasoning")
		a.pc.Shutdown()
		a.set("helper", 0, "deep", "tiny")
		a.warned("/api/chat", ollamaChatWith("helper", hi, `,"think":true`), "tiny", "does not support reasoning")
	})
}

func TestAliasTruncatesOnlyIfNoModelFits(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		a := startAliasHouse(t, h, household.Spec{Flags: "--ctx 512"}, household.Spec{Flags: "--ctx 4096 --sleep-after 10s"}, 1)
		a.set("frugal", 0, "tiny", "big")
		turns := func(n int) string {
			turn := fmt.Sprintf(`{"role":"user","content":%q},{"role":"assistant","content":"ok"},`, strings.Repeat("x", 200))
			return strings.Repeat(turn, n) + `{"role":"user","content":"hi"}`
		}
		whole := func(path, body, model string) {
			t.Helper()
			if header, _ := a.post(a.hub, path, body); header.Get("X-Tandem-Model") != model || header.Get("X-Tandem-Truncated") != "" {
				t.Errorf("%s: want the whole conversation on %s, got %v", path, model, header)
			}
		}
		for _, name := range []string{"coder", "frugal"} {
			untilAsleep(a.pc, a.hub)
			whole("/api/chat", ollamaChatWith(name, turns(0), ""), "tiny")
			whole("/api/chat", ollamaChatWith(name, turns(5), ""), "big")
			untilAsleep(a.pc, a.hub)
			whole("/v1/responses", fmt.Sprintf(`{"model":%q,"truncation":"auto","max_output_tokens":2,"input":[%s]}`, name, turns(5)), "big")
			whole("/v1/chat/completions", ollamaChatWith(name, turns(5), `,"max_tokens":2`), "big")
			a.warned("/api/chat", ollamaChatWith(name, turns(40), ""), "big", "truncated")
		}
		untilAsleep(a.pc, a.hub)
		a.pc.SetUnplugged(true)
		a.warned("/api/chat", ollamaChatWith("coder", turns(5), ""), "tiny", "truncated")
	})
}

func TestAliasChoosesAModelThatMaySeeImages(t *testing.T) {
	var file bytes.Buffer
	if err := png.Encode(&file, image.NewGray(image.Rect(0, 0, 8, 8))); err != nil {
		t.Fatal(err)
	}
	picture := fmt.Sprintf(`{"role":"user","content":"What is this?","images":[%q]}`, base64.StdEncoding.EncodeToString(file.Bytes()))
	household.Run(t, func(t *testing.T, h *household.House) {
		server := startUpstreamIn(t, h, nil)
		a := startAliasHouse(t, h, household.Spec{}, household.Spec{Flags: "--upstream v=" + server.URL}, 0)
		untilUpstreams(a.hub, true)
		a.refused("/api/chat", ollamaChatWith("coder", picture, ""), http.StatusBadRequest, "does not support images")
		a.set("helper", 0, "tiny", "v/m")
		a.expect("/api/chat", ollamaChatWith("helper", picture, ""), "v/m", "tiny: it lacks the capability vision")
		a.pause(true)
		a.warned("/api/chat", ollamaChatWith("helper", picture, ""), "tiny", "an image was replaced by a placeholder")
	})
}
