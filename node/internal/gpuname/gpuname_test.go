package gpuname

import (
	"slices"
	"strings"
	"testing"

	"tandem/node/internal/layout"
)

// CUDA numbers the faster card first, and nvidia-smi the one with the lower address.
const smi = "0, GPU-8f3a11aa-0000, 00000000:01:00.0\r\n1, GPU-5c2b22bb-0000, 00000000:0B:00.0\n2, GPU-77aa33cc-0000, 00000000:0C:00.0\n"

var gpus = []layout.Device{
	{Name: "CUDA0", Description: "NVIDIA GeForce RTX 3090", ID: "0000:0b:00.0"},
	{Name: "CUDA1", Description: "NVIDIA GeForce RTX 3060", ID: "0000:01:00.0"},
}

func TestResolve(t *testing.T) {
	for _, c := range []struct{ value, smi, want string }{
		{"CUDA1", smi, "CUDA1"}, {" cuda1", smi, "CUDA1"}, {"CPU", smi, ""}, {"cpu", "", ""},
		{"1", smi, "CUDA0"}, {"1", "", "CUDA1"}, {"2", smi, "unknown"}, {"2", "", "unknown"},
		{"GPU-8f3a11aa-0000", smi, "CUDA1"}, {"gpu-5c2b", smi, "CUDA0"}, {"GPU-77aa", smi, "unknown"}, {"GPU-8f3a", "", "unknown"},
		{"NVIDIA GeForce RTX 3060", "", "CUDA1"}, {"3090", smi, "CUDA0"}, {"rtx", "", "CUDA0 CUDA1"},
		{"cuda:1", smi, "CUDA1"}, {"GPU1", smi, "CUDA0"}, {"gpu:1", "", "CUDA1"}, {"GPU 0", "", "CUDA0"}, {"GPU2", "", "unknown"}, {"cuda:2", "", "unknown"},
		{"rtx3060", "", "CUDA1"}, {"GeForce-RTX_3090", "", "CUDA0"}, {"rtx30", "", "unknown"}, {"-", "", "unknown"},
		{"RTX 30", "", "unknown"}, {"CUDA2", smi, "unknown"}, {"", "", "unknown"},
	} {
		names, ok := Resolve(c.value, gpus, func() []Card { return parseCards(c.smi) })
		got := strings.Join(names, " ")
		if !ok {
			got = "unknown"
		}
		if got != c.want {
			t.Errorf("%q with %d cards in nvidia-smi: %q, want %q", c.value, len(parseCards(c.smi)), got, c.want)
		}
	}
}

func FuzzResolve(f *testing.F) {
	f.Add("1", smi)
	f.Fuzz(func(t *testing.T, value, smi string) {
		names, _ := Resolve(value, gpus, func() []Card { return parseCards(smi) })
		for _, name := range names {
			if !slices.ContainsFunc(gpus, func(d layout.Device) bool { return d.Name == name }) {
				t.Errorf("%q is no GPU", name)
			}
		}
	})
}
