package cli

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"

	"tandem/internal/units"
	"tandem/node"
	"tandem/scheduler"
)

// loadedShown is how many of a machine's loaded models the short status names.
const loadedShown = 2

// printBrief is the status on a terminal: each machine once, what it gains, and what needs attention.
func printBrief(out io.Writer, s node.Status, r node.UsageReport, width int) error {
	state := readiness(s)
	if s.Measuring {
		state += ", and measures its speed"
	}
	fmt.Fprint(out, hanging("", printable(fmt.Sprintf("%s is %s; %d running, %d waiting; tandem %s", s.Node.Name, state, s.Requests.Running, s.Requests.Queued, s.Node.Version)), width), "\n")
	t := newTable(out, "MACHINE", "STATE", "MEMORY", "ROLE", "LOADED")
	t.width = width
	for _, m := range s.Cluster.Members {
		if m.State == "failed" {
			m.State = "unreachable"
		}
		t.row(m.Name, m.State, memoryInWords(m.Memory, cardsInWords(m)), m.Role, loadedInWords(m.Memory))
	}
	for _, u := range s.Upstreams {
		state := "down"
		if u.Up {
			state = "up"
		}
		t.row(u.Name, state, "-", "-", cmp.Or(u.Kind, "a server")+", through "+u.Node)
	}
	if err := t.flush(); err != nil {
		return err
	}
	fmt.Fprint(out, hanging("", "Roles: prefill reads prompts, decode writes answers, hybrid does both.", width))
	gains := slices.Concat(r.Gains, r.Advice, r.Summary[min(len(r.Summary), 1):])
	if len(r.Gains)+len(r.Advice) == 0 {
		gains = r.Summary
	}
	for _, paragraph := range [][]string{networksInWords(s, 2), gains, slices.Concat(findings(s), r.Notes)} {
		if len(paragraph) > 0 {
			fmt.Fprintln(out)
			printWrapped(out, paragraph)
		}
	}
	return line("\nMore: tandem status --full, tandem trace, tandem logs")(out)
}

// memoryInWords is about the GPU, if the machine has one.
func memoryInWords(m *scheduler.Memory, cards string) string {
	if m == nil {
		return cmp.Or(cards, "-")
	}
	var host, gpu int64
	for _, r := range m.Residents {
		host += r.HostBytes
		gpu += r.GPUBytes
	}
	ram := cmp.Or(m.RAMBytes, m.HostBytes) // an older node reports only what is available
	switch {
	case m.GPUBytes > 0:
		return fmt.Sprintf("%s of %s on %s", units.Bytes(gpu), units.Bytes(m.GPUBytes), cmp.Or(cards, "GPU"))
	case ram >= unknownCapacity:
		return units.Bytes(host) + " RAM"
	}
	return strings.TrimSuffix(fmt.Sprintf("%s of %s RAM, %s", units.Bytes(host), units.Bytes(ram), cards), ", ")
}

var withoutBrand = strings.NewReplacer("NVIDIA ", "", "GeForce ", "", "AMD ", "", "(R)", "", "(TM)", "")

// cardsInWords names a machine's GPUs, as in "2 × RTX 3090 + RTX 3060"; "" if it has none.
func cardsInWords(m node.Member) string {
	var names []string
	equal := map[string]int{}
	for _, gpu := range m.GPUs {
		name := withoutBrand.Replace(gpu.Name)
		if equal[name] == 0 {
			names = append(names, name)
		}
		equal[name]++
	}
	for i, name := range names {
		if equal[name] > 1 {
			names[i] = fmt.Sprintf("%d × %s", equal[name], name)
		}
	}
	return strings.Join(names, " + ")
}

// shortName is a model's name without its hub and owner.
func shortName(model string) string { return model[strings.LastIndexByte(model, '/')+1:] }

func loadedInWords(m *scheduler.Memory) string {
	if m == nil {
		return "-"
	}
	var names []string
	for _, r := range slices.Backward(m.Residents) { // those that it would keep longest come first
		name := shortName(r.Name)
		if r.Kind == scheduler.OccupantStage {
			name = "part of " + name
		}
		if r.Kind != scheduler.OccupantPipeline && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return cmp.Or(someNames(names, loadedShown), "-")
}
