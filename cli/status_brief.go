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
	fmt.Fprint(out, hanging("", printable(fmt.Sprintf("%s is %s; %d running, %d queued; tandem %s", s.Node.Name, readiness(s), s.Requests.Running, s.Requests.Queued, s.Node.Version)), width), "\n")
	t := newTable(out, "MACHINE", "STATE", "MEMORY", "LOADED")
	t.width = width
	for _, m := range s.Cluster.Members {
		t.row(m.Name, m.State, memoryInWords(m.Memory), loadedInWords(m.Memory))
	}
	for _, u := range s.Upstreams {
		state := "down"
		if u.Up {
			state = "up"
		}
		t.row(u.Name, state, "-", cmp.Or(u.Kind, "a server")+", through "+u.Node)
	}
	if err := t.flush(); err != nil {
		return err
	}
	gains := slices.Concat(r.Gains, r.Advice, r.Summary[min(len(r.Summary), 1):])
	if len(r.Gains)+len(r.Advice) == 0 {
		gains = r.Summary
	}
	for _, paragraph := range [][]string{gains, slices.Concat(attention(s), r.Notes)} {
		if len(paragraph) > 0 {
			fmt.Fprintln(out)
			printWrapped(out, paragraph)
		}
	}
	return line("\nMore: tandem status --full, tandem trace, tandem logs")(out)
}

// memoryInWords is about the GPU, if the machine has one.
func memoryInWords(m *scheduler.Memory) string {
	if m == nil {
		return "-"
	}
	var host, gpu int64
	for _, r := range m.Residents {
		host += r.HostBytes
		gpu += r.GPUBytes
	}
	switch {
	case m.GPUBytes > 0:
		return fmt.Sprintf("%s of %s GPU", units.Bytes(gpu), units.Bytes(m.GPUBytes))
	case m.HostBytes >= unknownCapacity:
		return units.Bytes(host) + " RAM"
	}
	return fmt.Sprintf("%s of %s RAM", units.Bytes(host), units.Bytes(m.HostBytes))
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
	if more := len(names) - loadedShown; more > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:loadedShown], ", "), more)
	}
	return cmp.Or(strings.Join(names, ", "), "-")
}

// attention has a sentence for each thing that the owner may want to act on.
func attention(s node.Status) (notes []string) {
	for _, m := range s.Cluster.Members {
		if m.State == "paused" && m.ID != s.Node.ID {
			notes = append(notes, fmt.Sprintf("%s is paused %s.", m.Name, m.Detail))
		}
		if m.Version != "" && m.Version != s.Node.Version && !isAway(m) {
			notes = append(notes, fmt.Sprintf("%s runs %s; `tandem upgrade` with the newer program evens that out.", m.Name, m.Version))
		}
	}
	for _, g := range s.Getting {
		notes = append(notes, fmt.Sprintf("Getting %s: %s of %s.", g.Name, units.Bytes(g.Completed), units.Bytes(g.Total)))
	}
	if len(s.Away) > 0 {
		notes = append(notes, fmt.Sprintf("Away with their machine or disk: %s.", strings.Join(awayModels(s), ", ")))
	}
	if !s.Cluster.Quorum {
		notes = append(notes, "Chats work, but changes are refused: "+s.Cluster.Reason)
	}
	if c := s.Engine.LastCrash; c != nil {
		notes = append(notes, fmt.Sprintf("The engine has failed %s; `tandem logs --warnings` says why.", count(s.Engine.Crashes, "time")))
	}
	for _, w := range s.Warnings {
		notes = append(notes, strings.TrimSuffix("warning: "+w.Message+"; "+w.Remedy, "; "))
	}
	return append(notes, s.Cluster.Problems...)
}

func awayModels(s node.Status) (names []string) {
	for _, a := range s.Away {
		names = append(names, a.Model)
	}
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	if more := len(names) - loadedShown; more > 1 {
		return append(names[:loadedShown], fmt.Sprintf("%d more", more))
	}
	return names
}
