package models

import (
	"bytes"
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

func TestHubFileChoice(t *testing.T) {
	for _, tc := range []struct{ tag, want, others string }{
		{"", "m-Q8_0.gguf", "mtp-m-Q4_0.gguf eagle3-m-Q4_K_M.gguf dflash-m-Q4_K_M.gguf"},
		{"", "m-MTP-Q4_0.gguf", "m-Q8_0.gguf"},
		{"", "m-Q4_K_M-imatrix.gguf", "imatrix.gguf"},
		{"", "m-Q2_K.gguf", "m-BF16.imatrix.gguf"},
		{"", "m-UD-Q4_K_XL.gguf", "m-BF16.gguf"},
		{":q4_k_xl", "m-UD-Q4_K_XL.gguf", "m-Q4_K_M.gguf"},
		{":Q4_K_M", "m-Q4_K_M.gguf", "m-UD-Q4_K_M.gguf"},
		{":NVFP4", "m-NVFP4.gguf", "m-Q4_K_M.gguf m-NVFP4X.gguf"},
		{":second-Q8_0.gguf", "sub/second-Q8_0.gguf", "m-Q8_0.gguf"},
	} {
		srv, files := newServer(t), map[string][]byte{tc.want: tiny()}
		for _, name := range strings.Fields(tc.others) {
			files[name] = other()
		}
		srv.repository("org/repo", revision, false, files)
		s, ref := srv.store(t), "hf.co/org/repo"+tc.tag
		_, err := s.Pull(t.Context(), ref, nil)
		if m, _ := s.Resolve(ref); err != nil || m.Digest != sum(tiny()) || IsPath(ref) {
			t.Errorf("%+v: got %s, %v", tc, m.Origin, err)
		}
	}
}

func TestHubSharedBlobs(t *testing.T) {
	hub, files := t.TempDir(), splitFiles("m-Q4_K_M")
	files["m-Q8_0.gguf"] = other()
	for name, data := range files {
		xet := sum([]byte(name))
		shared := filepath.Join("blobs", xet[:2], xet)
		write(t, filepath.Join(hub, shared), data)
		link(t, "../../"+shared, filepath.Join(hub, "models--org--repo/blobs", sum(data)))
		link(t, "../../blobs/"+sum(data), filepath.Join(hub, "models--org--repo/snapshots", revision, name))
	}
	s, _ := newStore(t, func(c *Config) { c.HubDirs = []string{hub} })
	for tag, want := range map[string]string{"Q8_0": sum(other()), "Q4_K_M": splitDigest()} {
		if m, err := s.Resolve("hf.co/org/repo:" + tag); err != nil || m.Digest != want {
			t.Errorf("%s: digest %s, %v", tag, m.Digest, err)
		}
	}
}

func TestHubTokenFile(t *testing.T) {
	home := t.TempDir()
	for _, tc := range []struct{ variable, value, file, want string }{
		{"", "", ".cache/huggingface/token", "stored"},
		{"HF_HOME", home + "/hf", "hf/token", "stored"},
		{"HF_TOKEN_PATH", home + "/other", "other", "stored"},
		{"HF_TOKEN", "set", ".cache/huggingface/token", "set"},
	} {
		var c Config
		c.KnownPlaces(func(name string) string { return map[string]string{tc.variable: tc.value}[name] }, home)
		w, err := newWeb(&c)
		if err != nil {
			t.Fatal(err)
		}
		write(t, filepath.Join(home, tc.file), []byte("stored\n")) // after the start
		if got := w.token(); got != tc.want {
			t.Errorf("%+v: got %q", tc, got)
		}
		write(t, filepath.Join(home, tc.file), nil)
	}
}

func TestRateLimits(t *testing.T) {
	for _, tc := range []struct {
		header, value string
		seconds       []int // waits before the listing and the download; nil: it gives up
	}{
		{"RateLimit", `"api";r=0;t=55`, []int{56, 56}},
		{"Retry-After", "120", []int{121, 121}},
		{"RateLimit", `"api";r=9;t=55`, []int{1, 1}},
		{"Retry-After", "86400", nil},
	} {
		srv := newServer(t)
		srv.repository("org/repo", revision, false, map[string][]byte{"m.gguf": tiny()})
		for path, next := range srv.mux {
			var seen atomic.Bool
			srv.mux.HandleFunc(path, func(w http.ResponseWriter, r *http.Request) {
				if seen.Swap(true) {
					next.ServeHTTP(w, r)
					return
				}
				w.Header().Set(tc.header, tc.value)
				w.WriteHeader(http.StatusTooManyRequests)
			})
		}
		s, shown := srv.store(t), false
		var waits []int
		s.web.sleep = func(_ context.Context, d time.Duration) error {
			waits = append(waits, int(d.Seconds()))
			return nil
		}
		_, err := s.Pull(t.Context(), "hf.co/org/repo", func(p Progress) { shown = shown || strings.Contains(p.Status, "rate limited") })
		if ok := tc.seconds != nil; !slices.Equal(waits, tc.seconds) || (err == nil) != ok || shown != ok {
			t.Errorf("%+v: waited %v, shown %v, %v", tc, waits, shown, err)
		}
	}
}

func TestAWordOfAFileNameStaysItsTag(t *testing.T) {
	srv := newServer(t)
	srv.repository("org/repo", revision, false, map[string][]byte{"m-tuned-Q4_K_M.gguf": tiny(), "m-Q4_K_M.gguf": other()})
	s := srv.store(t)
	if m, err := s.Pull(t.Context(), "hf.co/org/repo:tuned", nil); err != nil || m.Name != "hf.co/org/repo:tuned" {
		t.Errorf("it is called %q: %v", m.Name, err)
	}
	if m, err := s.Pull(t.Context(), "hf.co/org/repo:Q4_K", nil); !errors.Is(err, ErrNotFound) {
		t.Errorf("a part of a quantization gets %q: %v", m.Origin, err)
	}
}

func TestMaskedDigestsCountAsAbsent(t *testing.T) {
	repo, err := parseListing([]byte(`{"siblings":[{"rfilename":"m.gguf","lfs":{"size":9,"sha256":"` + strings.Repeat("*", 64) + `"}}]}`))
	if err != nil || len(repo.files) != 1 || repo.files[0].digest != "" {
		t.Errorf("%+v, %v", repo, err)
	}
}

func TestAFileThatIsServedOnlyInRanges(t *testing.T) {
	srv := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Range") == "" {
			w.WriteHeader(http.StatusBadRequest)
			return
		}
		http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(tiny()))
	}))
	defer srv.Close()
	s, _ := newStore(t, func(c *Config) { c.Client = srv.Client() })
	if p, err := s.Peek(t.Context(), srv.URL+"/m.gguf"); err != nil || p.Bytes != int64(len(tiny())) {
		t.Errorf("its header: %d bytes, %v", p.Bytes, err)
	}
	if m, err := s.Pull(t.Context(), srv.URL+"/m.gguf", nil); err != nil || m.Digest != sum(tiny()) {
		t.Errorf("its download: %v", err)
	}
}
