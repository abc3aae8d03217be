package models

import (
	"bytes"
	"errors"
	"strings"
	"testing"

	"tandem/node/models/safetensors"
)

func TestRefusalNamesGGUFRepositories(t *testing.T) {
	unknown := fixture(t, "mistral")
	unknown["config.json"] = bytes.Replace(unknown["config.json"], []byte("MistralForCausalLM"), []byte("OtherForCausalLM"), 1)
	damaged := fixture(t, "mistral")
	damaged["model.safetensors"] = damaged["model.safetensors"][:100]
	for name, tc := range map[string]struct {
		files    map[string][]byte
		tag      string
		notFound bool
	}{
		"an unknown architecture":          {files: unknown},
		"weights that are refused":         {files: damaged},
		"no safetensors":                   {files: map[string][]byte{"pytorch_model.bin": {1}}, notFound: true},
		"a quantization that is not built": {files: fixture(t, "mistral"), tag: ":Q4_K_M", notFound: true},
	} {
		t.Run(name, func(t *testing.T) {
			srv := newServer(t)
			srv.repository("maker/Tiny-1.5B", revision, true, tc.files)
			s := srv.store(t)
			_, without := s.Pull(t.Context(), "hf.co/maker/Tiny-1.5B"+tc.tag, nil)
			if without == nil {
				t.Fatal("the model was not refused")
			}
			srv.text("/api/models", []byte(`[{"id":"a/Tiny-1.5B-Base-GGUF"}, {"id":"maker/Tiny-1.5B"}, {"id":"b/tiny-1.5b-GGUF"}, {"id":"c/Not-Tiny-1.5B-GGUF"},
				{"id":"d/maker_Tiny-1.5B-GGUF"}, {"id":"e/Tiny-1.5B-Q4_K_M-GGUF"}, {"id":"f/Tiny-1.5B-GGUF"}]`))
			_, err := s.Pull(t.Context(), "hf.co/maker/Tiny-1.5B"+tc.tag, nil)
			const want = ": hf.co/b/tiny-1.5b-GGUF, hf.co/d/maker_Tiny-1.5B-GGUF, hf.co/e/Tiny-1.5B-Q4_K_M-GGUF"
			if err == nil || !strings.HasPrefix(err.Error(), without.Error()) || !strings.HasSuffix(err.Error(), want) {
				t.Errorf("got %v\nwithout a search: %v", err, without)
			}
			if _, refused := errors.AsType[*safetensors.Error](err); refused == tc.notFound || errors.Is(err, ErrNotFound) != tc.notFound {
				t.Errorf("the kind of the error changed: %#v", err)
			}
		})
	}
}
