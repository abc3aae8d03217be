package models

import (
	"testing"

	"tandem/node/models/gguf/gguftest"
)

func TestHeadersDecideWhichFileIsTheModel(t *testing.T) {
	drafter := gguftest.Llama().Writer()
	drafter.Set("llama.target_layers", []int32{1, 2})
	others := gguftest.Files(drafter, gguftest.Projector("gemma3", uint64(gguftest.Llama().Embedding)))
	for name, c := range map[string]struct {
		files     map[string][]byte
		projector bool
	}{
		"a drafter with a new prefix":     {files: map[string][]byte{"new-m-Q4_K_M.gguf": others[0], "m-Q8_0.gguf": tiny()}},
		"a projector named like a model":  {files: map[string][]byte{"vision-Q4_K_M.gguf": others[1], "m-Q8_0.gguf": tiny()}, projector: true},
		"a model named like a draft head": {files: map[string][]byte{"mtp-m-Q8_0.gguf": tiny()}},
	} {
		srv := newServer(t)
		srv.repository("org/repo", revision, false, c.files)
		s := srv.store(t)
		if _, err := s.Peek(t.Context(), "hf.co/org/repo"); err != nil {
			t.Errorf("%s: a look at it: %v", name, err)
		}
		m, err := s.Pull(t.Context(), "hf.co/org/repo", nil)
		if digest, _ := s.Digest(t.Context(), m.Name); err != nil || digest != sum(tiny()) || (m.Projector != "") != c.projector {
			t.Errorf("%s: %+v, %v", name, m, err)
		}
	}
}
