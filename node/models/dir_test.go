package models

import (
	"bytes"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"tandem/internal/platform"
	"tandem/internal/storedir"
	"tandem/node/models/gguf/gguftest"
	"tandem/node/models/slice"
)

// writeOllamaModel adds the model "theirs" to an Ollama store.
func writeOllamaModel(t *testing.T, dir string, weights []byte) {
	t.Helper()
	write(t, filepath.Join(dir, "blobs", "sha256-"+sum(weights)), weights)
	write(t, filepath.Join(dir, "manifests", "registry.ollama.ai", "library", "theirs", "latest"), ollamaJSON(layer(mediaModel, sum(weights), len(weights))))
}

// ownStore returns the directory of a closed store with the model "mine".
func ownStore(t *testing.T) string {
	t.Helper()
	s, _ := newStore(t, nil)
	if _, err := s.Create("mine", "", map[string]string{"m.gguf": put(t, s, other())}); err != nil {
		t.Fatal(err)
	}
	write(t, filepath.Join(s.cfg.Dir, "partial", "upload-1"), []byte("left over"))
	s.Close()
	return s.cfg.Dir
}

func mustDo(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// openLate opens a store a year from now, when every cleaner is due.
func openLate(t *testing.T, dir string, change func(*Config)) (*Store, *logs) {
	t.Helper()
	return newStore(t, func(c *Config) {
		c.Dir = dir
		c.Builtin = tiny()
		c.BuiltinName = "tandem"
		c.Now = func() time.Time { return time.Now().Add(365 * 24 * time.Hour) }
		if change != nil {
			change(c)
		}
	})
}

// tryWrites calls what stores or deletes a model, and what writes on the side. It returns the
// errors of the former.
func tryWrites(t *testing.T, s *Store) map[string]error {
	t.Helper()
	ctx := t.Context()
	weights := gguftest.Gemma3().Bytes()
	file := filepath.Join(t.TempDir(), "new.gguf")
	write(t, file, weights)
	sources := []PeerSource{honest(t, "peer", weights)}
	errs := map[string]error{}
	errs["PutBlob"] = s.PutBlob(ctx, "sha256:"+sum(weights), bytes.NewReader(weights))
	errs["Copy"] = s.Copy("tandem", "copy")
	_, errs["Import"] = s.Import(ctx, file, nil)
	_, errs["Pull"] = s.Pull(ctx, "https://127.0.0.1:1/new.gguf", nil)
	_, errs["CopyFromPeers"] = s.CopyFromPeers(ctx, offer("new", weights), sources, nil)
	_, errs["SlicePart"] = s.SlicePart(ctx, offer("new", weights), sources, slice.Part{From: 0, To: 1}, nil)
	if _, err := s.Resolve("mine"); err == nil {
		errs["Delete"] = s.Delete("mine")
	}
	_, _ = s.CopyHead(ctx, offer("new", weights), sources)
	s.Used("theirs")
	s.prepareAll(ctx)
	s.cleanOnce()
	s.RemoveSlices(sum(other()))
	s.Close()
	return errs
}

func TestForeignStoresAreOnlyRead(t *testing.T) {
	// Each case returns the store's directory, and the directory that must not change.
	for name, tc := range map[string]struct {
		make           func(t *testing.T) (dir, foreign string)
		listed, reason string
	}{
		"Ollama's": {func(t *testing.T) (string, string) {
			dir := t.TempDir()
			writeOllamaModel(t, dir, other())
			return dir, dir
		}, "tandem theirs:latest", "Ollama"},
		"a link to Ollama's": {func(t *testing.T) (string, string) {
			dir := filepath.Join(t.TempDir(), "models")
			ollama := t.TempDir()
			writeOllamaModel(t, ollama, other())
			link(t, ollama, dir)
			return dir, ollama
		}, "tandem theirs:latest", "Ollama"},
		"a link to Ollama's blobs": {func(t *testing.T) (string, string) {
			dir := ownStore(t)
			ollama := t.TempDir()
			writeOllamaModel(t, ollama, other())
			mustDo(t, os.RemoveAll(filepath.Join(dir, "blobs")))
			link(t, filepath.Join(ollama, "blobs"), filepath.Join(dir, "blobs"))
			return dir, ollama
		}, "mine:latest tandem theirs:latest", "Ollama"},
		"shared by an earlier release": {func(t *testing.T) (string, string) {
			dir := ownStore(t)
			mustDo(t, os.Remove(filepath.Join(dir, storedir.Mark)))
			writeOllamaModel(t, dir, other())
			return dir, dir
		}, "mine:latest tandem theirs:latest", "Ollama"},
		"marked, and then given to Ollama": {func(t *testing.T) (string, string) {
			dir := ownStore(t)
			writeOllamaModel(t, dir, other())
			return dir, dir
		}, "mine:latest tandem theirs:latest", "Ollama"},
		"the owner's": {func(t *testing.T) (string, string) {
			dir := t.TempDir()
			write(t, filepath.Join(dir, "chunks", "corpus.txt"), []byte("text"))
			write(t, filepath.Join(dir, "loose.gguf"), other())
			return dir, dir
		}, "loose tandem", `"chunks"`},
	} {
		t.Run(name, func(t *testing.T) {
			dir, foreign := tc.make(t)
			before := tree(t, foreign)
			s, log := openLate(t, dir, func(c *Config) { c.Standby = t.TempDir() })
			if got := names(t, s); got != tc.listed {
				t.Errorf("listed: %s, want %s", got, tc.listed)
			}
			for call, err := range tryWrites(t, s) {
				if _, ok := errors.AsType[*DirError](err); !ok || !strings.Contains(err.Error(), tc.reason) || !strings.Contains(err.Error(), "--models-dir") {
					t.Errorf("%s: %v; want a refusal with %s and the remedy", call, err, tc.reason)
				}
				noPath(t, err)
			}
			if after := tree(t, foreign); after != before {
				t.Errorf("before:\n%s\nafter:\n%s", before, after)
			}
			if n := log.count("level=WARN"); n != 1 {
				t.Errorf("%d warnings, want 1", n)
			}
		})
	}
}

func TestOllamaMovesIntoAnOpenStore(t *testing.T) {
	s, _ := openLate(t, ownStore(t), nil)
	writeOllamaModel(t, s.cfg.Dir, other())
	before := tree(t, s.cfg.Dir)
	if _, ok := errors.AsType[*DirError](tryWrites(t, s)["Delete"]); !ok {
		t.Error("a model whose weights Ollama uses could be deleted")
	}
	if after := tree(t, s.cfg.Dir); after != before {
		t.Errorf("before:\n%s\nafter:\n%s", before, after)
	}
}

// An Ollama store without models has no manifest that would give it away.
func TestKnownOllamaDirIsNeverTaken(t *testing.T) {
	dir := t.TempDir()
	s, _ := openLate(t, dir, func(c *Config) { c.OllamaDirs = []string{dir} })
	if s.Problem() == nil || len(dirNames(dir, 1)) > 0 {
		t.Errorf("problem: %v; the directory has %v", s.Problem(), dirNames(dir, maxManifests))
	}
}

func TestReadOnlyStoreWritesNothing(t *testing.T) {
	ollama := t.TempDir()
	var layers []rawLayer
	for _, name := range slices.Sorted(maps.Keys(splitFiles("m"))) {
		shard := splitFiles("m")[name]
		write(t, filepath.Join(ollama, "blobs", "sha256-"+sum(shard)), shard)
		layers = append(layers, layer(mediaModel, sum(shard), len(shard)))
	}
	write(t, filepath.Join(ollama, "manifests", "registry.ollama.ai", "library", "split", "latest"), ollamaJSON(layers...))
	for listed, dir := range map[string]string{"split:latest tandem": filepath.Join(t.TempDir(), "models"), "mine:latest split:latest tandem": ownStore(t)} {
		before := tree(t, filepath.Dir(dir))
		s, log := openLate(t, dir, func(c *Config) {
			c.ReadOnly = true
			c.OllamaDirs = []string{ollama}
		})
		if got := names(t, s); got != listed {
			t.Errorf("listed: %s, want %s", got, listed)
		}
		if m, header, err := s.Inspect("tandem"); err != nil || m.Size != int64(len(tiny())) || header.Architecture != "llama" {
			t.Errorf("the built-in model: %+v, %v", m, err)
		}
		for call, err := range tryWrites(t, s) {
			if err == nil {
				t.Errorf("%s succeeded", call)
			}
		}
		if after := tree(t, filepath.Dir(dir)); after != before || log.count("level=WARN") > 0 {
			t.Errorf("%d warnings; before:\n%s\nafter:\n%s", log.count("level=WARN"), before, after)
		}
	}
}

func TestEarlierStoresAreAdopted(t *testing.T) {
	for name, dropped := range map[string][]string{"whole": nil, "of 0.1.0": {"shards"}, "from a backup without empty directories": {"shards", "heads", "partial"}} {
		dir := ownStore(t)
		for _, entry := range append(dropped, storedir.Mark) {
			mustDo(t, os.RemoveAll(filepath.Join(dir, entry)))
		}
		s, _ := openLate(t, dir, nil)
		if _, marked := isFile(filepath.Join(dir, storedir.Mark)); !marked || s.Problem() != nil || names(t, s) != "mine:latest tandem" {
			t.Errorf("%s: marked: %v, problem: %v, models: %s", name, marked, s.Problem(), names(t, s))
		}
	}
}

func TestStoreWaitsForItsDisk(t *testing.T) {
	// Each case sets the store's directory, and returns the path at which the disk appears.
	for name, place := range map[string]func(t *testing.T, root string, c *Config) (mount string){
		"a directory on it": func(_ *testing.T, root string, c *Config) string {
			c.Dir = filepath.Join(root, "tandem")
			c.MustExist = true
			return c.Dir
		},
		"its mount point": func(t *testing.T, root string, c *Config) string {
			c.Dir = filepath.Join(root, "ssd")
			c.Expected = true
			write(t, filepath.Join(c.Dir, "NOT_MOUNTED"), nil)
			return c.Dir
		},
		"a link": func(t *testing.T, root string, c *Config) string {
			c.Dir = filepath.Join(root, "models")
			link(t, filepath.Join(root, "disk"), c.Dir)
			return filepath.Join(root, "disk")
		},
	} {
		t.Run(name, func(t *testing.T) {
			root := t.TempDir()
			disk := ownStore(t)
			var cfg Config
			mount := place(t, root, &cfg)
			before := tree(t, root)
			open := func() (*Store, *logs) {
				return openLate(t, cfg.Dir, func(c *Config) {
					c.MustExist = cfg.MustExist
					c.Expected = cfg.Expected
					c.Standby = t.TempDir()
				})
			}
			s, _ := open()
			for call, err := range tryWrites(t, s) {
				if problem, ok := errors.AsType[*DirError](err); !ok || !problem.Absent {
					t.Errorf("%s: %v; want to hear of the disk", call, err)
				}
			}
			s, log := open()
			m, err := s.Resolve("tandem")
			if _, ok := isFile(m.Path); !ok {
				t.Errorf("the built-in model has no file: %v", err)
			}
			if _, err := s.CopyHead(t.Context(), offer("new", other()), []PeerSource{honest(t, "peer", other())}); err != nil {
				t.Errorf("a peer's model cannot be used: %v", err)
			}
			logged := log.count(strings.ReplaceAll(cfg.Dir, `\`, `\\`)) // the log escapes backslashes
			if !s.Unmounted(s.blobPath(sum(other()))) || s.FreeBytes() != 0 || logged != 1 {
				t.Errorf("unmounted: %v, free: %d, log lines: %d", s.Unmounted(s.blobPath(sum(other()))), s.FreeBytes(), logged)
			}
			if after := tree(t, root); after != before {
				t.Fatalf("before:\n%s\nafter:\n%s", before, after)
			}

			mustDo(t, os.RemoveAll(mount))
			mustDo(t, os.Rename(disk, mount))
			if got := names(t, s); got != "mine:latest tandem" || s.Problem() != nil {
				t.Fatalf("with the disk: %s, %v", got, s.Problem())
			}
			s.cleanOnce()
			if _, left := isFile(filepath.Join(mount, "partial", "upload-1")); left {
				t.Error("a store that came late was not cleaned")
			}
			mustDo(t, s.Copy("mine", "copy"))

			mustDo(t, os.Rename(mount, disk))
			mustDo(t, os.Mkdir(mount, 0o755))
			tryWrites(t, s)
			if left := dirNames(mount, maxManifests); len(left) > 0 {
				t.Errorf("after the disk has left, its mount point has %v", left)
			}
		})
	}
}

func TestLinkedBlobsWaitForTheirDisk(t *testing.T) {
	dir := ownStore(t)
	mount := t.TempDir()
	mustDo(t, os.RemoveAll(filepath.Join(dir, "blobs")))
	link(t, mount, filepath.Join(dir, "blobs"))
	s, _ := openLate(t, dir, nil)
	if problem := s.Problem(); problem == nil || !problem.Absent || len(dirNames(mount, 1)) > 0 {
		t.Errorf("problem: %v; the mount point has %v", problem, dirNames(mount, maxManifests))
	}
}

func TestBlobsOnAnotherFileSystem(t *testing.T) {
	disk, err := os.MkdirTemp("/dev/shm", "tandem-test-")
	if err != nil {
		t.Skip("there is no /dev/shm to stand in for a second disk")
	}
	t.Cleanup(func() { os.RemoveAll(disk) })
	dir := ownStore(t)
	if !platform.CrossDevice(os.Rename(filepath.Join(dir, "blobs"), filepath.Join(disk, "blobs"))) {
		t.Skip("/dev/shm is on the file system of the temporary directory")
	}
	write(t, filepath.Join(disk, "sha256-"+sum(other())), other())
	mustDo(t, os.RemoveAll(filepath.Join(dir, "blobs")))
	link(t, disk, filepath.Join(dir, "blobs"))
	s, _ := openLate(t, dir, nil)
	if got := names(t, s); got != "mine:latest tandem" {
		t.Errorf("listed: %s", got)
	}
	errs := tryWrites(t, s)
	for _, call := range []string{"PutBlob", "Import", "Pull", "CopyFromPeers"} {
		if err := errs[call]; err == nil || !strings.Contains(err.Error(), "another file system") {
			t.Errorf("%s: %v; want advice", call, err)
		}
	}
	if errs["Delete"] != nil {
		t.Errorf("Delete: %v", errs["Delete"])
	}
}
