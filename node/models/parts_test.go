package models

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tandem/node/models/gguf"
	"tandem/node/models/gguf/gguftest"
)

// splitFiles is a model of three shards, by file name.
func splitFiles(prefix string) map[string][]byte {
	files := map[string][]byte{}
	for i, data := range gguftest.Files(gguftest.Llama().Writer().Shards(3)...) {
		files[gguf.ShardName(prefix, i, 3)] = data
	}
	return files
}

func adapterFile(strength float32) []byte {
	return gguftest.Files(gguftest.Llama().OutputAdapter(strength))[0]
}

// The digest is spelled out because stored KV blocks depend on it.
func splitDigest() string {
	text := "tandem model parts 1\n"
	for i := range 3 {
		text += "weights " + sum(splitFiles("m")[gguf.ShardName("m", i, 3)]) + "\n"
	}
	return sum([]byte(text))
}

func TestSplitModelFromEverySource(t *testing.T) {
	ctx, srv, dir := t.Context(), newServer(t), t.TempDir()
	srv.repository("org/repo", revision, false, splitFiles("Q4_K_M/m-Q4_K_M"))
	srv.repository("org/mirror", revision, true, splitFiles("m-Q4_K_M"))
	for name, data := range splitFiles("m") {
		write(t, filepath.Join(dir, name), data)
		srv.file("/"+name, data)
	}
	const first = "m-00001-of-00003.gguf"
	for source, get := range map[string]func(*Store) (Model, error){
		"hub":     func(s *Store) (Model, error) { return s.PullSame(ctx, "hf.co/org/repo", splitDigest(), nil) },
		"mirror":  func(s *Store) (Model, error) { return s.Pull(ctx, "hf.co/org/mirror", nil) },
		"url":     func(s *Store) (Model, error) { return s.Pull(ctx, srv.URL+"/"+first, nil) },
		"import":  func(s *Store) (Model, error) { return s.Import(ctx, filepath.Join(dir, first), nil) },
		"service": func(s *Store) (Model, error) { return s.importByUpload(ctx, filepath.Join(dir, first), nil) },
		"path":    func(s *Store) (Model, error) { return s.AddPath(filepath.Join(dir, first)) },
		"upload": func(s *Store) (Model, error) {
			files := map[string]string{}
			for _, data := range splitFiles("m") {
				files["sha256-"+sum(data)] = put(t, s, data)
			}
			return s.Create("m", "", files)
		},
	} {
		t.Run(source, func(t *testing.T) {
			s := srv.store(t)
			m, err := get(s)
			if err != nil {
				t.Fatal(err)
			}
			if digest, err := s.Digest(ctx, m.Name); digest != splitDigest() || names(t, s) != m.Name {
				t.Fatalf("digest %s, %v; listed: %s", digest, err, names(t, s))
			}
			offers, _ := s.Offers(ctx)
			peer, sources := peerStore(t), []PeerSource{storeNode{name: "a", Store: s}}
			head, err := peer.CopyHead(ctx, offers[0], sources)
			if err != nil {
				t.Fatal(err)
			}
			copied, err := peer.CopyFromPeers(ctx, offers[0], sources, nil)
			if err != nil || copied.Digest != splitDigest() {
				t.Fatalf("copied %s, %v", copied.Digest, err)
			}
			for _, path := range []string{m.Path, head, copied.Path} {
				if _, err := gguf.Open(path); err != nil {
					t.Errorf("the shards are not found by name: %v", err)
				}
			}
			if err := deleteForGood(peer, m.Name); err != nil || len(dirNames(filepath.Join(peer.cfg.Dir, "blobs"), 9)) > 0 {
				t.Errorf("blobs remain after a delete: %v", err)
			}
		})
	}
	s := srv.store(t)
	s.free = func(string) (int64, error) { return reserveBytes + int64(len(tiny()))*3/4, nil }
	before := srv.requests("/resolve/")
	if _, err := s.Pull(ctx, "hf.co/org/repo", nil); !errors.As(err, new(*SpaceError)) || srv.requests("/resolve/") != before {
		t.Errorf("with space for some shards only: %v", err)
	}
	os.Remove(filepath.Join(dir, "m-00003-of-00003.gguf"))
	if _, err := s.AddPath(filepath.Join(dir, first)); err == nil || !strings.Contains(err.Error(), "shard 3 of 3 is missing") {
		t.Errorf("got %v", err)
	}
}

func TestBuild(t *testing.T) {
	s, _ := newStore(t, nil)
	build := func(name string, version int, r Recipe) Model {
		t.Helper()
		m, err := s.Build(t.Context(), name, r)
		if err != nil {
			t.Fatal(err)
		}
		n, _ := ParseName(name)
		if stored, err := s.readManifest(s.manifestPath(n)); err != nil || stored.Version != version {
			t.Errorf("%s: manifest %+v, %v; want version %d", name, stored, err, version)
		}
		return m
	}
	file := func(data []byte) map[string]string { return map[string]string{"a.gguf": put(t, s, data)} }
	base := build("base", 1, Recipe{Files: file(tiny())})
	cook := build("cook", 2, Recipe{From: "base", Settings: Settings{System: "cook", Parameters: []byte(`{"stop":["a"],"seed":1}`)}})
	one := build("one", 2, Recipe{From: "cook", Adapters: file(adapterFile(1)), Settings: Settings{Parameters: []byte(`{"stop":["b"]}`)}})
	two := build("two", 2, Recipe{From: "cook", Adapters: file(adapterFile(2))})
	if base.Digest != sum(tiny()) || cook.Digest != base.Digest || one.Digest == two.Digest || one.Variant() == two.Variant() ||
		one.Digest != sum(fmt.Appendf(nil, "tandem model parts 1\nweights %s\nadapter %s\n", base.Digest, sum(adapterFile(1)))) {
		t.Errorf("digests: %s %s %s %s", base.Digest, cook.Digest, one.Digest, two.Digest)
	}
	if !one.Settings.equal(Settings{System: "cook", Parameters: []byte(`{"seed":1,"stop":["b"]}`)}) {
		t.Errorf("inherited %s", one.Settings)
	}
	if two.Definition().Validate(one.Digest) == nil {
		t.Error("another adapter passes under the same digest")
	}
	if _, err := s.Build(t.Context(), "one", Recipe{From: "base", Adapters: file(other())}); err == nil {
		t.Error("a model was accepted as an adapter")
	}
	if err := errors.Join(s.Delete("base"), s.Delete("cook"), deleteForGood(s, "two")); err != nil {
		t.Fatal(err)
	}
	reopened, _ := newStore(t, func(c *Config) { c.Dir = s.cfg.Dir })
	if m, err := reopened.Resolve("one"); err != nil || m.Definition().ID() != one.Definition().ID() || s.HasBlob("sha256:"+sum(adapterFile(2))) {
		t.Errorf("after deleting the others: %+v, %v", m.Definition(), err)
	}
	weights := map[string]string{}
	for name, data := range fixture(t, "llama") {
		weights[name] = put(t, s, data)
	}
	if m := build("converted", 1, Recipe{Files: weights}); m.Info.Architecture != "llama" {
		t.Errorf("from safetensors: %+v", m.Info)
	}
}

// The same manifest list is read from a store in the manifests-v2 layout and from a registry.
func TestOllamaLayersAndVariants(t *testing.T) {
	srv, dir := newServer(t), t.TempDir()
	blob := func(media string, data []byte) rawLayer {
		write(t, filepath.Join(dir, "blobs", "sha256-"+sum(data)), data)
		srv.file("/v2/library/m/blobs/sha256:"+sum(data), data)
		return layer(media, sum(data), len(data))
	}
	want := Settings{System: "Be brief.", Template: "{{ .Prompt }}", Parameters: []byte(`{"num_predict":3}`), Messages: []byte(`[{"role":"user","content":"a"}]`)}
	ggml := ollamaJSON(blob(mediaModel, other()))
	llamacpp := ollamaJSON(blob(mediaAdapter, adapterFile(1)), blob(mediaModel, tiny()), blob(mediaSystem, []byte(want.System)),
		blob(mediaTemplate, []byte(want.Template)), blob(mediaParams, want.Parameters), blob(mediaMessages, want.Messages))
	list := fmt.Appendf(nil, `{"manifests":[{"runner":"ggml","digest":%q},{"runner":"llamacpp","digest":%q}]}`, blob("", ggml)["digest"], blob("", llamacpp)["digest"])
	blob("", list)
	srv.text("/v2/library/m/manifests/latest", list)
	linkOrCopy(t, "../../../../blobs/sha256-"+sum(list), filepath.Join(dir, "manifests-v2/ollama.com/library/m/latest"))
	write(t, filepath.Join(dir, "manifests/registry.ollama.ai/library/m/latest"), ggml)
	write(t, filepath.Join(dir, "manifests/registry.ollama.ai/library/llamacpp", sum(llamacpp)), llamacpp)
	inPlace, _ := newStore(t, func(c *Config) { c.OllamaDirs = []string{dir} })
	pulled := srv.store(t)
	if _, err := pulled.Pull(t.Context(), "m", nil); err != nil {
		t.Fatal(err)
	}
	for _, s := range []*Store{inPlace, pulled} {
		if m, err := s.Resolve("m"); err != nil || !m.Settings.equal(want) || len(m.Adapters()) != 1 || names(t, s) != "m:latest" {
			t.Errorf("%+v, %v; listed: %s", m, err, names(t, s))
		}
	}
	without := func(data []byte) (Model, error) {
		os.Remove(filepath.Join(dir, "blobs", "sha256-"+sum(data)))
		inPlace.scan()
		return inPlace.Resolve("m")
	}
	if _, err := without([]byte(want.System)); err == nil || !strings.Contains(err.Error(), "system layer") {
		t.Errorf("without its system prompt: %v", err)
	}
	if m, err := without(llamacpp); err != nil || m.Digest != sum(other()) {
		t.Errorf("with the ggml build only: %v", err)
	}
}
