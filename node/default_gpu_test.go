package node_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/node"
)

// The model runs on the embedded engine, so only the GPU is a reason to install the stock one.
func TestMachinesInstallTheEngineForTheirGPUs(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("the stand-in for nvidia-smi is a script for Linux")
	}
	programs := t.TempDir()
	script := "#!/bin/sh\necho 'NVIDIA GeForce RTX 3090, 580.65.06, 8.6, 24576 MiB'\n"
	if err := os.WriteFile(filepath.Join(programs, "nvidia-smi"), []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", programs)
	household.Run(t, func(t *testing.T, h *household.House) {
		installs := map[string]*atomic.Int32{}
		var advised atomic.Bool
		start := func(name, flags string) *household.Machine {
			count := new(atomic.Int32)
			installs[name] = count
			install := func(context.Context, func(string, int64, int64)) error {
				count.Add(1)
				if name == "offline" {
					return errors.New("no route to host")
				}
				return nil
			}
			return h.Start(household.Spec{Name: name, Flags: "--engine auto " + flags,
				Configure: func(c *node.Config) {
					withoutModelFlag(c)
					c.InstallEngine = install
				},
				OnLog: func(line string) {
					if strings.Contains(line, "no route to host") && strings.Contains(line, "tandem engine install") {
						advised.Store(true)
					}
				}})
		}
		want := func(counts map[string]int32) {
			t.Helper()
			for name, count := range installs {
				if got := count.Load(); got != counts[name] {
					t.Errorf("%s has installed the engine %d times, want %d", name, got, counts[name])
				}
			}
		}

		desk := start("desk", "")
		early := start("early", "")
		start("frugal", noCopies)
		start("cpu", "--gpu-layers 0")
		h.Settle()
		time.Sleep(time.Minute)
		want(nil) // the owner has chosen nothing yet

		pullNew(t, h, desk, "real", 1)
		wantDefault(t, "real", early)
		late := start("late", "")
		offline := start("offline", "")
		wantDefault(t, "real", late, offline)
		wantStored(t, offline, "real", true)
		if !advised.Load() {
			t.Error("the failure names no remedy")
		}

		// It now has a model and no engine, as if the owner had removed that.
		late.Shutdown()
		late.Start()
		wantDefault(t, "real", late)
		want(map[string]int32{"early": 1, "late": 1, "offline": 1})
	})
}
