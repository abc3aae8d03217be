package models

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tandem/node/models/gguf"
	"tandem/node/models/gguf/gguftest"
)

func TestChooseMTP(t *testing.T) {
	for _, tc := range []struct {
		files      string // the first is the model
		repository bool
		want       string
	}{
		{"g-it-qat-UD-Q4_K_XL.gguf MTP/mtp-g-it-BF16.gguf MTP/mtp-g-it-Q8_0.gguf mtp-g-it.gguf", true, "MTP/mtp-g-it-Q8_0.gguf"},
		{"g-12b-Q4_0.gguf mtp-g-31b-Q4_0.gguf mtp-g-12b-Q8_0.gguf mtp-g-Q4_0.gguf", true, "mtp-g-12b-Q8_0.gguf"},
		{"tuned-Q4_0.gguf mtp-g.gguf", true, "mtp-g.gguf"},
		{"tuned-Q4_0.gguf mtp-g.gguf", false, ""},
		{"g-Q4_0.gguf g-MTP-Q8_0.gguf eagle3-g.gguf mtp-g.md", true, ""},
		{"mtp-g-Q4_0.gguf mtp-g-Q8_0.gguf", true, ""},
	} {
		files := strings.Fields(tc.files)
		if got := chooseMTP(files[0], files, tc.repository); got != tc.want {
			t.Errorf("%s: %q, want %q", tc.files, got, tc.want)
		}
	}
}

func TestMTPFileFromEverySource(t *testing.T) {
	gemma, assistant := gguftest.Assisted(1)
	files := gguftest.Files(gemma, assistant, gguftest.Projector("gemma3", 64), gguftest.HeadOnly(gguftest.Predicting("glm4moe", 4, 1), 4))
	model, projector := files[0], files[2]
	for kind, head := range map[string][]byte{"fitting": files[1], "foreign": files[3], "damaged": files[1][:1000]} {
		ctx, srv, dir := t.Context(), newServer(t), t.TempDir()
		files := map[string][]byte{"m-F32.gguf": model, "mmproj-F16.gguf": projector, "mtp-m.gguf": head}
		srv.repository("org/repo", revision, false, files)
		for name, data := range files {
			write(t, filepath.Join(dir, name), data)
			write(t, filepath.Join(dir, "models--org--repo", "snapshots", "abc", name), data)
			srv.file("/v2/library/m/blobs/sha256:"+sum(data), data)
		}
		srv.text("/v2/library/m/manifests/latest", ollamaJSON(layer(mediaDraft, sum(head), len(head)),
			layer(mediaProjector, sum(projector), len(projector)), layer(mediaModel, sum(model), len(model))))
		for source, get := range map[string]func(*Store) (Model, error){
			"hub":      func(s *Store) (Model, error) { return s.PullSame(ctx, "hf.co/org/repo", sum(model), nil) },
			"registry": func(s *Store) (Model, error) { return s.Pull(ctx, "m", nil) },
			"import":   func(s *Store) (Model, error) { return s.Import(ctx, filepath.Join(dir, "m-F32.gguf"), nil) },
			"service":  func(s *Store) (Model, error) { return s.importByUpload(ctx, filepath.Join(dir, "m-F32.gguf"), nil) },
			"path":     func(s *Store) (Model, error) { return s.AddPath(filepath.Join(dir, "m-F32.gguf")) },
			"hub cache": func(s *Store) (Model, error) {
				s.cfg.HubDirs = []string{dir}
				s.scan()
				return s.Resolve("hf.co/org/repo")
			},
		} {
			s := srv.store(t)
			m, err := get(s)
			if digest, _ := s.Digest(ctx, m.Name); err != nil || digest != sum(model) || m.Size != int64(len(model)) || len(m.Adapters()) > 0 || m.Projector == "" || (m.MTP != "") != (kind == "fitting") {
				t.Fatalf("%s head from %s: %+v, %v", kind, source, m, err)
			}
			if m.MTP == "" {
				continue
			}
			offers, _ := s.Offers(ctx)
			older, peer, from := offers[0], peerStore(t), []PeerSource{storeNode{name: "a", Store: s}}
			older.Definition = &Definition{Projector: older.Definition.Projector}
			if text, err := peer.CopyFromPeers(ctx, older, from, nil); err != nil || text.MTP != "" || text.Digest != sum(model) || text.Definition().ID() != m.Definition().ID() {
				t.Errorf("%s: an older node's copy is %+v, %v", source, text, err)
			}
			copied, err := peer.CopyFromPeers(ctx, offers[0], from, nil)
			if data, _ := os.ReadFile(copied.MTP); err != nil || sum(data) != sum(head) || copied.Projector == "" {
				t.Errorf("%s: the copy is %+v, %v", source, copied, err)
			}
		}
	}
}

func TestDraftHeadIsNeverTheModel(t *testing.T) {
	gemma, assistant := gguftest.Assisted(1)
	files, srv := gguftest.Files(gemma, assistant), newServer(t)
	srv.repository("org/folder", revision, false, map[string][]byte{"g-Q8_0.gguf": files[0], "MTP/g-Q4_0-MTP.gguf": files[1]})
	srv.repository("org/flat", revision, false, map[string][]byte{"g-Q8_0.gguf": files[0], "g-assistant-Q4_0.gguf": files[1]})
	s := srv.store(t)
	for ref, want := range map[string]string{"folder:Q4_0": "but Q8_0", "folder:g-Q4_0-MTP.gguf": "only a draft head", "flat:Q4_0": "only a draft head"} {
		if m, err := s.Pull(t.Context(), "hf.co/org/"+ref, nil); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %s, %v", ref, m.Name, err)
		}
	}
	if m, err := s.Pull(t.Context(), "hf.co/org/folder", nil); err != nil || m.Size != int64(len(files[0])) || m.MTPBytes != int64(len(files[1])) {
		t.Errorf("%+v, %v", m, err)
	}
}

func TestSeparateHeadIsFetchedOnlyIfTheModelLacksOne(t *testing.T) {
	model := func() *gguf.Writer { return gguftest.Predicting("qwen35", 4, 1) }
	files := gguftest.Files(model(), gguftest.Headless(model(), 4), gguftest.HeadOnly(model(), 4))
	head := files[2]
	for i, headBytes := range []int{0, len(head)} {
		srv := newServer(t)
		srv.repository("org/repo", revision, false, map[string][]byte{"m-F32.gguf": files[i], "mtp-m.gguf": head})
		s := srv.store(t)
		if p, err := s.Peek(t.Context(), "hf.co/org/repo"); err != nil || p.Bytes != int64(len(files[i])+headBytes) {
			t.Errorf("file %d: a download of %d bytes, %v", i, p.Bytes, err)
		}
		m, err := s.Pull(t.Context(), "hf.co/org/repo", nil)
		if err != nil || m.MTPBytes != int64(headBytes) || s.HasBlob("sha256:"+sum(head)) != (headBytes > 0) {
			t.Errorf("file %d: %+v, %v", i, m, err)
		}
	}
}
