package install

import (
	"path/filepath"
	"strings"
	"testing"

	"tandem/internal/ownfiles/foreigntest"
)

func TestStoreLeavesForeignFiles(t *testing.T) {
	m := newMirror(t)
	s := Store{DataDir: t.TempDir()}
	dir := enginesDir(s.DataDir)
	foreign := []string{"godot-4.2-stable", "4.2.1-mono-stable"}
	foreigntest.Plant(t, dir, foreign[0]+"/godot", foreign[1]+"/godot", ".staging/build.log", ".staging-notes", ".staging.old/a", ".download-list")
	foreigntest.PlantLinked(t, filepath.Join(dir, Version+"-cuda-linked"), "libllama.so")
	foreigntest.PlantLinked(t, filepath.Join(dir, stagingName(Version+"-cuda-linked")), "libllama.so")
	name, err := s.Install(t.Context(), "cuda", m.assets, hasLibraries)
	if err != nil {
		t.Fatal(err)
	}
	if engines, err := s.List(); err != nil || len(engines) != 1 {
		t.Errorf("listed: %v, %v", engines, err)
	}
	for _, name := range append(foreign, Version+"-cuda-linked") {
		if err := s.Remove(name); err == nil {
			t.Errorf("%s was taken for an engine", name)
		}
	}
	if err := s.Remove(name); err != nil {
		t.Fatal(err)
	}
	foreigntest.WantGone(t, dir, name, stagingName(name))
}

func TestInstallCleansUpAfterKilledCommands(t *testing.T) {
	m := newMirror(t)
	s := Store{DataDir: t.TempDir()}
	dir := enginesDir(s.DataDir)
	download := downloadPrefix + strings.Repeat("a", 64)
	foreigntest.Write(t, dir, ".staging/libggml-base.so", ".staging.0.7.0.cpu.abc234/LICENSE", download)
	if err := makeLink("0.7.0-cpu-abc234", filepath.Join(dir, stagingLink)); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Install(t.Context(), "cuda", m.assets, hasLibraries); err != nil {
		t.Fatal(err)
	}
	foreigntest.WantGone(t, dir, ".staging", ".staging.0.7.0.cpu.abc234", download, stagingLink)
}
