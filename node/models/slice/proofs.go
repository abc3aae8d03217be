package slice

import (
	_ "embed"
	"maps"
	"slices"
	"strings"
	"sync"
)

// proofsTable is written by TestSweep in node/internal/stagecheck. Each line has an architecture,
// the engines on which its stages equal the whole model ("both", "stock" or "none"), "mtp" if
// that includes files with multi-token prediction layers, and for "none" the reason.
//
//go:embed proofs.tsv
var proofsTable string

// graphProofs has a line for each architecture whose stages equal the whole model when they are cut from its
// graph. TestGraphSweep in node/internal/stagecheck writes it. Others are compared before they are split.
//
//go:embed graph_proofs.txt
var graphProofs string

func provedAsGraph(arch string) bool {
	_, own := ownProofs[arch]
	return own || slices.Contains(strings.Fields(graphProofs), arch)
}

// proof is what the tests have shown for an architecture.
type proof struct {
	splits   bool
	embedded bool // on the embedded engine too
	mtp      bool
	reason   string // why it does not split
}

// ownProofs come from the tests in node/engine/stagetest, whose models are generated in Go. llama.cpp
// generates no Gemma 4, and the embedded engine does not load all of its other files.
var ownProofs = map[string]proof{
	"llama":          {embedded: true},
	"qwen2":          {embedded: true},
	"qwen3":          {embedded: true},
	"mistral3":       {embedded: true},
	"qwen3moe":       {embedded: true},
	"glm4moe":        {embedded: true, mtp: true},
	"gpt-oss":        {embedded: true},
	"qwen35":         {mtp: true},
	"qwen35moe":      {mtp: true},
	"gemma3":         {embedded: true},
	"gemma4":         {},
	"deepseek2":      {embedded: true},
	"minimax-m2":     {embedded: true},
	"qwen3next":      {embedded: true},
	"nemotron_h":     {embedded: true},
	"nemotron_h_moe": {embedded: true},
}

var proofs = sync.OnceValue(func() map[string]proof {
	all := map[string]proof{}
	for line := range strings.Lines(proofsTable) {
		fields := strings.Split(strings.TrimRight(line, "\r\n"), "\t")
		all[fields[0]] = proof{splits: fields[1] != "none", embedded: fields[1] == "both", mtp: fields[2] == "mtp", reason: fields[3]}
	}
	for arch, own := range ownProofs {
		all[arch] = proof{splits: true, embedded: own.embedded || all[arch].embedded, mtp: own.mtp || all[arch].mtp}
	}
	return all
})

// Architectures lists those that can be split.
func Architectures() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(proofs())), func(arch string) bool { return !proofs()[arch].splits })
}

// Tested reports whether the tests have run an architecture, whether or not it splits.
func Tested(arch string) bool {
	_, tested := proofs()[arch]
	return tested
}

// SplitsOnEmbedded reports whether stages of an architecture are proved on the embedded engine.
func SplitsOnEmbedded(arch string) bool { return proofs()[arch].embedded }

// Supports returns an *UnsupportedError unless the stages of an architecture are proved to equal the whole model.
func Supports(arch string) error {
	switch p, tested := proofs()[arch]; {
	case !tested:
		return unproved(arch, "its architecture has not been tested in stages")
	case !p.splits:
		return unsupported(arch, "%s", p.reason)
	}
	return nil
}
