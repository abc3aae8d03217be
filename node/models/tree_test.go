package models

import (
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"tandem/node/models/gguf/gguftest"
)

func anyFits(Model) bool { return true }

func TestDirectoryIsServedInPlace(t *testing.T) {
	root, outside := t.TempDir(), t.TempDir()
	projector := gguftest.Files(gguftest.Projector("gemma3", uint64(gguftest.Llama().Embedding)))[0]
	for name, data := range splitFiles("maker/big-GGUF/Q4_0/big-Q4_0") {
		write(t, filepath.Join(root, name), data)
	}
	for name, data := range map[string][]byte{
		"top.GGUF": other(), "maker/eyes-GGUF/eyes-Q8_0.gguf": tiny(), "maker/eyes-GGUF/mmproj-model-f16.gguf": projector, "maker/big-GGUF/mmproj-F16.gguf": projector,
		"maker/big-GGUF/imatrix.gguf": tiny(), "maker/new/downloading_new.gguf.part": tiny(), "maker/new/cut.gguf": tiny()[:100],
		".Trash/old.gguf": tiny(), "$RECYCLE.BIN/old.gguf": tiny(), "maker/._top.gguf": {0}, strings.Repeat("d/", maxTreeDepth+1) + "deep.gguf": tiny(),
	} {
		write(t, filepath.Join(root, name), data)
	}
	write(t, filepath.Join(outside, "linked.gguf"), tiny())
	if runtime.GOOS == "windows" { // where a user may make no symbolic link
		write(t, filepath.Join(root, "disk2", "linked.gguf"), tiny())
	} else {
		link(t, outside, filepath.Join(root, "disk2"))
		link(t, root, filepath.Join(root, "maker", "loop"))
	}
	before := tree(t, root)
	s, log := newStore(t, func(c *Config) { c.TreeDirs = []string{root, filepath.Join(root, "maker")} })
	if got := names(t, s); got != "big-Q4_0 eyes-Q8_0 linked top" {
		t.Errorf("listed: %s", got)
	}
	for name, want := range map[string][2]string{
		"big-Q4_0":  {"maker/big-GGUF/Q4_0/big-Q4_0-00001-of-00003.gguf", "maker/big-GGUF/mmproj-F16.gguf"},
		"eyes-q8_0": {"maker/eyes-GGUF/eyes-Q8_0.gguf", "maker/eyes-GGUF/mmproj-model-f16.gguf"},
	} {
		if m, err := s.Resolve(name); err != nil || m.Path != filepath.Join(root, want[0]) || m.Projector != filepath.Join(root, want[1]) {
			t.Errorf("%s: %q with %q, %v", name, m.Path, m.Projector, err)
		}
	}
	if err := s.Delete("top"); err == nil || tree(t, root) != before {
		t.Errorf("the directory has changed, or deleting succeeds: %v", err)
	}
	if log.count("name=cut") != 1 || log.count("levels are searched") == 0 {
		t.Errorf("the log lacks what was skipped:\n%s", log.buf.String())
	}
}

func TestNamesInADirectoryAreStable(t *testing.T) {
	root := t.TempDir()
	first := filepath.Join(root, "zed", "repo", "model.gguf")
	write(t, first, tiny())
	if err := os.Chtimes(first, time.Time{}, time.Unix(1e9, 0)); err != nil {
		t.Fatal(err)
	}
	s, _ := newStore(t, func(c *Config) { c.TreeDirs = []string{root} })
	write(t, filepath.Join(root, "ann", "repo", "model.gguf"), other())
	if got := names(t, s); got != "ann-repo/model model" {
		t.Errorf("listed: %s", got)
	}
	for name, arch := range map[string]string{"model": "llama", "ann-repo/model": "qwen3"} {
		if m, err := s.Resolve(name); err != nil || m.Info.Architecture != arch {
			t.Errorf("%s is a %q, %v", name, m.Info.Architecture, err)
		}
	}
}

func TestDefaultOfADirectory(t *testing.T) {
	root := filepath.Join(t.TempDir(), "disk")
	s, _ := newStore(t, func(c *Config) { c.TreeDirs = []string{root} })
	write(t, filepath.Join(s.cfg.Dir, "elsewhere.gguf"), other())
	write(t, filepath.Join(root, "notes.txt"), nil)
	if _, err := s.FromPath(t.Context(), root, anyFits); err == nil || !strings.Contains(err.Error(), "no usable GGUF") {
		t.Errorf("a directory without models: %v", err)
	}
	for _, step := range []struct {
		name string
		data []byte
	}{{"embedder", gguftest.Files(gguftest.Bert(1))[0]}, {"chat", tiny()}} {
		write(t, filepath.Join(root, "a", step.name+".gguf"), step.data)
		if m, err := s.FromPath(t.Context(), root, anyFits); err != nil || m.Name != step.name {
			t.Errorf("%q, %v; want %s", m.Name, err, step.name)
		}
	}
	path := filepath.Join(root, "a", "chat.gguf")
	if err := os.Remove(path); err != nil || s.Unmounted(path) {
		t.Errorf("a deleted file counts as unmounted, %v", err)
	}
	if err := os.RemoveAll(root); err != nil || !s.Unmounted(path) {
		t.Errorf("an absent disk counts as a deletion, %v", err)
	}
}

func TestLMStudioIsFound(t *testing.T) {
	home, moved, downloads := t.TempDir(), t.TempDir(), t.TempDir()
	write(t, filepath.Join(home, ".lmstudio-home-pointer"), []byte(moved+"\n"))
	write(t, filepath.Join(home, ".lmstudio", "settings.json"), []byte(`{"downloadsFolder":"`+filepath.ToSlash(downloads)+`"}`))
	for name, dir := range map[string]string{"a": home + "/.lmstudio/models", "b": home + "/.cache/lm-studio/models", "c": moved + "/models", "d": downloads} {
		write(t, filepath.Join(dir, "maker", "repo", name+".gguf"), tiny())
	}
	s, _ := newStore(t, func(c *Config) {
		c.OllamaDirs = []string{}
		c.KnownPlaces(func(string) string { return "" }, home)
	})
	if got := names(t, s); got != "a b c d" {
		t.Errorf("listed: %s", got)
	}
}
