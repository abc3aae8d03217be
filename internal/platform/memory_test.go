package platform

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"testing"
)

func TestUsedMemoryCountsAsTaken(t *testing.T) {
	const size = 64 << 20
	memory, err := Allocate(size)
	must(t, err)
	for i := 0; i < size; i += 4096 {
		memory[i]++
	}
	resident, taken := ProcessMemory(os.Getpid())
	available, err := AvailableMemory()
	if taken < size || resident < taken || available <= 0 && runtime.GOOS != "darwin" {
		t.Errorf("%d bytes resident, %d taken, %d available: %v", resident, taken, available, err)
	}
	must(t, Free(memory))
}

func TestMappingOutlivesItsFile(t *testing.T) {
	name := filepath.Join(t.TempDir(), "weights")
	must(t, os.WriteFile(name, []byte("abcdef"), 0o600))
	f, err := Open(name)
	must(t, err)
	data, err := Map(f, 4, false)
	if must(t, errors.Join(err, f.Close())); string(data) != "abcd" {
		t.Errorf("mapped %q", data)
	}
	must(t, Unmap(data))
}

func TestSpace(t *testing.T) {
	dir := t.TempDir()
	if free, size, err := Space(dir); err != nil || free <= 0 || free > size {
		t.Errorf("%d of %d bytes free: %v", free, size, err)
	}
	if _, _, err := Space(filepath.Join(dir, "missing")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("a missing directory: %v", err)
	}
}

func TestPerformanceCores(t *testing.T) {
	if n := PerformanceCores(); n < 1 || n > runtime.NumCPU() {
		t.Errorf("%d cores of %d CPUs", n, runtime.NumCPU())
	}
}

// Otherwise a loaded model would count twice against the memory for models.
func TestMappedWeightsAreEitherAvailableOrTaken(t *testing.T) {
	const size = 64 << 20
	name := filepath.Join(t.TempDir(), "weights")
	must(t, os.WriteFile(name, make([]byte, size), 0o600))
	f, err := Open(name)
	must(t, err)
	defer f.Close()
	data, err := Map(f, size, false)
	must(t, err)
	defer Unmap(data)
	if bytes.Count(data, []byte{0}) != size {
		t.Fatal("the file is not zeros")
	}
	resident, taken := ProcessMemory(os.Getpid())
	if available := resident-taken >= size; available != (runtime.GOOS == "linux") {
		t.Errorf("%d bytes are resident, and %d taken", resident, taken)
	}
}

func FuzzARC(f *testing.F) {
	const head = "9 1 0x01 147 39984 5051 7203\nname type data\n"
	for stats, want := range map[string]int64{
		head + "c_min   4    100\nsize   4    900\ndata_size 4 700\n": 800,
		head + "c_min   4    100\nsize   4    50\n":                   0,
		head + "size 4 900\n":                                         0,
		"":                                                            0,
	} {
		if got := arcAboveMinimum(stats); got != want {
			f.Errorf("%q: %d, want %d", stats, got, want)
		}
		f.Add(stats)
	}
	f.Fuzz(func(t *testing.T, stats string) {
		if n := arcAboveMinimum(stats); n < 0 || n >= 1<<62 {
			t.Fatal(n)
		}
	})
}
