package cli

import (
	"os"
	"os/user"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"tandem/internal/need"
	"tandem/internal/ownfiles/foreigntest"
	"tandem/internal/platform"
	"tandem/node/engine/enginetest"
	"tandem/node/nodetest"
)

func writeFiles(t *testing.T, dir string, modes map[string]os.FileMode) {
	t.Helper()
	for name, mode := range modes {
		if err := writeWithDir(filepath.Join(dir, name), []byte(name), mode); err != nil {
			t.Fatal(err)
		}
	}
}

func TestTakeoverLeavesTheUsersOwnFiles(t *testing.T) {
	account, err := user.Lookup("nobody")
	if err != nil || os.Geteuid() != 0 {
		need.Missing(t, "only root can give files to nobody")
	}
	owner, err := user.Current()
	if err != nil {
		t.Fatal(err)
	}
	otherFileSystem, err := os.MkdirTemp("/dev/shm", "")
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(otherFileSystem)
	for target, staysLinked := range map[string]bool{t.TempDir(): true, otherFileSystem: false} {
		home := t.TempDir()
		move := takeover{from: home + "/data", to: target + "/data", owner: owner}
		writeFiles(t, home, map[string]os.FileMode{"public": 0o644, "private": 0o600, "data/node-id": 0o600, "data/api-key": 0o600})
		for _, name := range []string{"public", "private"} {
			if err := os.Link(filepath.Join(home, name), filepath.Join(move.from, name)); err != nil {
				t.Fatal(err)
			}
		}
		if err := move.run(t.Context(), account); err != nil {
			t.Fatal(err)
		}
		for file, given := range map[string]bool{home + "/public": false, home + "/private": false, move.from + "/api-key": false,
			move.to + "/public": !staysLinked, move.to + "/private": true, move.to + "/node-id": true, move.to: true} {
			if info, err := os.Stat(file); err != nil || (info.Sys().(*syscall.Stat_t).Uid != 0) != given {
				t.Errorf("%s: %v; it should belong to the service: %v", file, err, given)
			}
		}
		if hasNode(move.from) {
			t.Errorf("%s still has the node", move.from)
		}
	}
}

func TestTakeoverRefusals(t *testing.T) {
	dir := t.TempDir()
	writeFiles(t, dir, map[string]os.FileMode{"idle/node-id": 0o600, "busy/node-id": 0o600, "busy/lock": 0o600})
	lock, err := os.Open(dir + "/busy/lock")
	if err != nil {
		t.Fatal(err)
	}
	defer platform.Unlock(lock)
	if locked, err := platform.TryLock(lock); !locked {
		t.Fatal(err)
	}
	for want, move := range map[string]takeover{
		"has no node":      {from: dir + "/none", to: dir + "/new"},
		"already has data": {from: dir + "/idle", to: dir + "/busy"},
		"stop it first":    {from: dir + "/busy", to: dir + "/new"},
	} {
		if err := move.check(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestTakeoverRefusesADirectoryWithOtherUses(t *testing.T) {
	for foreign, named := range map[string]string{
		"":                 "",
		"photos/a.jpg":     "photos",
		"history/diary":    "history/diary",
		"engines/godot/a":  "engines/godot",
		"kv/disk/disk.img": "kv/disk/disk.img",
		"models/sd/a.ckpt": "models/sd",
		"models/manifests/registry.ollama.ai/library/m/latest": "models/manifests/registry.ollama.ai",
	} {
		move := takeover{from: t.TempDir(), to: filepath.Join(t.TempDir(), "new")}
		foreigntest.Write(t, move.from, "node-id", "config.yaml", "releases/tandem.tar.gz", "models/own.gguf", "models/blobs/sha256-0")
		foreigntest.PlantLinked(t, filepath.Join(move.from, "kv-on-ssd"), "a")
		if foreign != "" {
			foreigntest.Plant(t, move.from, foreign)
		}
		if err := move.check(); (err == nil) != (foreign == "") || err != nil && !strings.Contains(err.Error(), named+";") {
			t.Errorf("with %q: %v", foreign, err)
		}
	}
}

func TestCommandsFindTheUserService(t *testing.T) {
	n := nodetest.Start(t, enginetest.Options{}, nil)
	runtime := filepath.Join(t.TempDir(), "tandem")
	if err := os.Mkdir(runtime, 0o700); err != nil {
		t.Fatal(err)
	}
	served := &app{env: Env{Environ: []string{"RUNTIME_DIRECTORY=" + runtime}}}
	if err := served.publishAddress(n.Addr()); err != nil {
		t.Fatal(err)
	}
	env := Env{Environ: []string{"HOME=" + t.TempDir(), "XDG_RUNTIME_DIR=" + filepath.Dir(runtime)}}
	a := &app{env: env, serviceManager: "systemd", flags: map[string][]string{}}
	if c, _, err := a.config(); err != nil || c.Listen != n.Addr() {
		t.Errorf("%s, %v; the service is at %s", c.Listen, err, n.Addr())
	}
	for name, value := range map[string]string{"listen": "127.0.0.1:1", "data-dir": t.TempDir()} {
		if a.flags = map[string][]string{name: {value}}; a.findService() != nil {
			t.Errorf("--%s selects another node, but the service was found", name)
		}
	}
}
