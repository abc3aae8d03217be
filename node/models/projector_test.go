package models

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tandem/node/models/gguf/gguftest"
)

func TestChooseProjector(t *testing.T) {
	for _, tc := range []struct {
		files      string // the model first
		repository bool
		want       string
	}{
		{"a-9B-UD-Q4_K_XL.gguf a-9B-Q8_0.gguf mmproj-BF16.gguf mmproj-F16.gguf mmproj-F32.gguf", false, "mmproj-F16.gguf"},
		{"a-Q4_0.gguf b-Q4_0.gguf mmproj-model-f16.gguf", false, ""},
		{"a-Q4_0.gguf b-Q4_0.gguf mmproj-model-f16.gguf", true, "mmproj-model-f16.gguf"},
		{"a-Q4_0.gguf b-Q4_0.gguf mmproj-b-f16.gguf a.mmproj-Q8_0.gguf", true, "a.mmproj-Q8_0.gguf"},
		{"a-Q4_0.gguf mmproj-b-f16.gguf", false, ""},
		{"org_a_a-Q4_0.gguf org_b_b-Q4_0.gguf org_a_mmproj-F16.gguf org_b_mmproj-F16.gguf", false, "org_a_mmproj-F16.gguf"},
		{"Q8_0/a-Q8_0-00001-of-00002.gguf b.gguf mmproj-a.gguf", false, "mmproj-a.gguf"},
	} {
		files := strings.Fields(tc.files)
		if got := chooseProjector(files[0], files, tc.repository); got != tc.want {
			t.Errorf("%s: %q, want %q", tc.files, got, tc.want)
		}
	}
}

// projectorSources offers tiny() with a projector in every way that a store gets models.
func projectorSources(t *testing.T, projector []byte) (*server, map[string]func(*Store) (Model, error)) {
	ctx, srv, dir := t.Context(), newServer(t), t.TempDir()
	files := map[string][]byte{"m-Q8_0.gguf": tiny(), "mmproj-F16.gguf": projector}
	srv.repository("org/repo", revision, false, files)
	for name, data := range files {
		write(t, filepath.Join(dir, name), data)
		write(t, filepath.Join(dir, "blobs", "sha256-"+sum(data)), data)
		write(t, filepath.Join(dir, "models--org--repo", "snapshots", "abc", name), data)
		srv.file("/v2/library/m/blobs/sha256:"+sum(data), data)
	}
	manifest := ollamaJSON(layer(mediaProjector, sum(projector), len(projector)), layer(mediaModel, sum(tiny()), len(tiny())))
	srv.text("/v2/library/m/manifests/latest", manifest)
	write(t, filepath.Join(dir, "manifests/registry.ollama.ai/library/m/latest"), manifest)
	inPlace := func(s *Store, dirs *[]string, name string) (Model, error) {
		*dirs = []string{dir}
		s.scan()
		return s.Resolve(name)
	}
	return srv, map[string]func(*Store) (Model, error){
		"hub":       func(s *Store) (Model, error) { return s.Pull(ctx, "hf.co/org/repo", nil) },
		"registry":  func(s *Store) (Model, error) { return s.Pull(ctx, "m", nil) },
		"import":    func(s *Store) (Model, error) { return s.Import(ctx, filepath.Join(dir, "m-Q8_0.gguf"), nil) },
		"service":   func(s *Store) (Model, error) { return s.importByUpload(ctx, filepath.Join(dir, "m-Q8_0.gguf"), nil) },
		"path":      func(s *Store) (Model, error) { return s.AddPath(filepath.Join(dir, "m-Q8_0.gguf")) },
		"directory": func(s *Store) (Model, error) { return inPlace(s, &s.cfg.FileDirs, "m-Q8_0") },
		"hub cache": func(s *Store) (Model, error) { return inPlace(s, &s.cfg.HubDirs, "hf.co/org/repo") },
		"ollama":    func(s *Store) (Model, error) { return inPlace(s, &s.cfg.OllamaDirs, "m") },
	}
}

func TestProjectorFromEverySource(t *testing.T) {
	projector := gguftest.Files(gguftest.Projector("gemma3", uint64(gguftest.Llama().Embedding)))[0]
	want := sum(tiny()) // as on nodes that ignore projectors
	srv, sources := projectorSources(t, projector)
	sources["upload"] = func(s *Store) (Model, error) {
		return s.Create("m", "", map[string]string{"a.gguf": put(t, s, projector), "b.gguf": put(t, s, tiny())})
	}
	for source, get := range sources {
		s := srv.store(t)
		m, err := get(s)
		if digest, _ := s.Digest(t.Context(), m.Name); err != nil || digest != want || len(m.Adapters()) > 0 || names(t, s) != m.Name {
			t.Fatalf("%s: %+v, %v", source, m, err)
		}
		offers, _ := s.Offers(t.Context())
		older, peer, from := offers[0], peerStore(t), []PeerSource{storeNode{name: "a", Store: s}}
		older.Definition = &Definition{Settings: older.Definition.Settings, Parts: older.Definition.Parts}
		if text, err := peer.CopyFromPeers(t.Context(), older, from, nil); err != nil || text.Digest != want || text.Definition().ID() != m.Definition().ID() {
			t.Errorf("%s: an older node's copy is %+v, %v", source, text, err)
		}
		if stage, err := peerStore(t).Slice(t.Context(), offers[0], from, 0, 1, nil); err != nil || len(stage.Adapters) > 0 {
			t.Errorf("%s: the pipeline stage is %+v, %v", source, stage, err)
		}
		copied, err := peer.CopyFromPeers(t.Context(), offers[0], from, nil)
		if data, _ := os.ReadFile(copied.Projector); err != nil || sum(data) != sum(projector) || copied.ProjectorBytes != int64(len(data)) {
			t.Errorf("%s: the copy is %+v, %v", source, copied, err)
		}
	}
	if m, err := srv.store(t).PullSame(t.Context(), "hf.co/org/repo", sum(tiny()), nil); err != nil || m.Projector == "" {
		t.Errorf("an assigned model: %+v, %v", m, err)
	}
}

func TestUnfitProjectorLeavesATextModel(t *testing.T) {
	projector := gguftest.Files(gguftest.Projector("gemma3", 40))[0]
	srv, sources := projectorSources(t, projector)
	for source, get := range sources {
		if m, err := get(srv.store(t)); err != nil || m.Projector != "" || m.Parts != nil {
			t.Errorf("%s: %+v, %v", source, m, err)
		}
	}
	s := srv.store(t)
	if _, err := s.Create("m", "", map[string]string{"a.gguf": put(t, s, projector), "b.gguf": put(t, s, tiny())}); err == nil || !strings.Contains(err.Error(), "projection_dim is 40") {
		t.Errorf("an explicit projector: %v", err)
	}
}
