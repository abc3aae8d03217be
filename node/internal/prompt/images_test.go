package prompt

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"tandem/node/api"
	"tandem/node/chat"
	"tandem/node/engine"
	"tandem/node/engine/enginetest"
	"tandem/node/models/gguf/gguftest"
)

func TestTruncationKeepsImagesWhole(t *testing.T) {
	template, err := chat.Parse(gguftest.ChatML, chat.Options{})
	if err != nil {
		t.Fatal(err)
	}
	model := &Model{Vocab: enginetest.Vocab{}, Format: &Format{plain: template, tools: template}}
	r, images := &api.Request{Endpoint: "ollama_chat", Truncate: true}, Images{Media: map[string]engine.Media{}}
	for i := range byte(3) {
		marker, text := fmt.Sprintf("%s%026d", api.ImageMarkerPrefix, i), strings.Repeat("x", 200)
		images.Media[marker] = engine.Media{Digest: [32]byte{i}, Data: []byte{i}, Layout: engine.ImageLayout{Chunks: []engine.ImageChunk{{Rows: 500}}}}
		r.Images = append(r.Images, api.Image{Marker: marker})
		r.Messages = append(r.Messages, chat.Message{Role: "user", Content: text + api.ImageMarkerPrefix + marker + text})
	}
	for limit, want := range map[int][]byte{4000: {0, 1, 2}, 1500: {2}, 800: {2}} {
		p, err := Prepare(t.Context(), model.WithImages(images), limit, r)
		if err != nil {
			t.Fatal(err)
		}
		var kept []byte
		for _, m := range p.Media {
			if slices.Equal(p.Prompts[0][m.From:m.To], m.Placeholders()) {
				kept = append(kept, m.Data...)
			}
		}
		warned := strings.Contains(fmt.Sprint(p.Warnings), "2 of 3 images")
		if !slices.Equal(kept, want) || p.Tokens()-len(engine.TextTokens(p.Prompts[0])) != 500*len(want) || warned != (len(want) == 1) {
			t.Errorf("context %d: images %v, %d tokens, %q", limit, kept, p.Tokens(), p.Warnings)
		}
	}
	if _, err := Prepare(t.Context(), model.WithImages(images), 500, r); err == nil {
		t.Error("an image that fills the context was accepted")
	}
}
