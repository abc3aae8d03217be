package cli

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"tandem/node"
	"tandem/scheduler"
)

func TestNoTableWrapsInsideAWord(t *testing.T) {
	for seed := range uint64(300) {
		rng := rand.New(rand.NewPCG(seed, 0))
		var out strings.Builder
		var words []string
		columns := 1 + rng.IntN(9)
		table := newTable(&out, slices.Repeat([]string{"HEAD"}, columns)...)
		table.width = 80
		for range 1 + rng.IntN(4) {
			cells := make([]string, columns)
			for i := range cells {
				for range rng.IntN(4) {
					word := strings.Repeat(string(rune('a'+rng.IntN(26))), 1+rng.IntN(1+rng.IntN(50)))
					words = append(words, word)
					cells[i] = strings.TrimSpace(cells[i] + " " + word)
				}
			}
			table.row(cells...)
		}
		if err := table.flush(); err != nil {
			t.Fatal(err)
		}
		printed := strings.Fields(strings.ReplaceAll(out.String(), ";", ""))
		lost := slices.ContainsFunc(words, func(word string) bool { return !slices.Contains(printed, word) })
		if lost || slices.ContainsFunc(strings.Split(out.String(), "\n"), func(line string) bool { return len(line) > 80 }) {
			t.Fatalf("seed %d: a word is broken, or a line too long:\n%s", seed, out.String())
		}
	}
}

func TestStatusOfThreeMachinesFitsTheScreen(t *testing.T) {
	var s node.Status
	s.Node.Name, s.Node.Version, s.Node.Ready, s.Cluster.Quorum = "desk", "0.5.0", true, true
	var r node.UsageReport
	r.Summary = []string{"shares", "The cache saved about 12 min 30 s more than a server with one slot would have."}
	for _, name := range []string{"attic", "desk", "living-room"} {
		memory := &scheduler.Memory{HostBytes: 64 << 30, GPUBytes: 24 << 30}
		for _, model := range []string{"qwen3:4b", "hf.co/unsloth/gemma-4-12b-it-GGUF:Q4_K_M", "hf.co/unsloth/Qwen3.6-35B-A3B-MTP-GGUF:UD-Q4_K_M"} {
			memory.Residents = append(memory.Residents, scheduler.Occupant{Name: model, GPUBytes: 7 << 30})
		}
		s.Cluster.Members = append(s.Cluster.Members, node.Member{Name: name, State: "ready", Role: "prefill", Memory: memory})
		r.Gains = append(r.Gains, "Without "+name+" you would have waited 14 min 10 s longer in the last 7 days, and 3 requests would have failed.")
	}
	var out strings.Builder
	if err := printBrief(&out, s, r, 80); err != nil {
		t.Fatal(err)
	}
	lines := strings.Split(out.String(), "\n") // the last one has the prompt
	if len(lines) > 24 || slices.ContainsFunc(lines, func(line string) bool { return len(line) > 80 }) || strings.Count(out.String(), "Without") != 3 {
		t.Errorf("the status does not fit 80 × 24:\n%s", out.String())
	}
}

func TestFollowingPrintsEachLineOnce(t *testing.T) {
	for _, c := range [][3]string{{"a b", "a b", ""}, {"a b", "b c d", "c d"}, {"", "a", "a"}, {"a", "x y", "x y"}} {
		if got := strings.Join(linesAfter(strings.Fields(c[0]), strings.Fields(c[1])), " "); got != c[2] {
			t.Errorf("%q after %q: %q, want %q", c[1], c[0], got, c[2])
		}
	}
}
