package cli

import (
	"cmp"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"

	"tandem/node"
	"tandem/scheduler"
)

const (
	barWidth = 30
	// unloadsShown is how many of a node's last unloads are printed; --json has all.
	unloadsShown = 3
	// unknownCapacity or more is reported by a node that cannot tell its memory.
	unknownCapacity = 1 << 50
)

// printMemory draws each node's memory. A model has the same letter on all nodes, in lower case
// for a stage.
func printMemory(out io.Writer, s node.Status) error {
	var names []string
	for _, m := range s.Cluster.Members {
		if m.Memory != nil {
			for _, r := range m.Memory.Residents {
				names = append(names, r.Name)
			}
		}
	}
	slices.Sort(names)
	names = slices.Compact(names)
	letter := func(r scheduler.Occupant) string {
		first := 'A'
		if r.Kind == scheduler.OccupantStage {
			first = 'a'
		}
		return string(first + rune(slices.Index(names, r.Name)%26))
	}
	for _, m := range s.Cluster.Members {
		if err := printNodeMemory(out, m, letter); err != nil {
			return err
		}
	}
	if s.ResidentBytes > 0 {
		fmt.Fprintf(out, "%s takes %s of RAM now; the bars show what models may grow to\n", s.Node.Name, humanize.IBytes(uint64(s.ResidentBytes)))
	}
	for _, pin := range s.Pins {
		fmt.Fprintln(out, pinWords(pin))
	}
	_, err := fmt.Fprintln(out)
	return err
}

func printNodeMemory(out io.Writer, m node.Member, letter func(scheduler.Occupant) string) error {
	if m.Memory == nil {
		return line("memory of %s: not reported", m.Name)(out)
	}
	residents := slices.SortedFunc(slices.Values(m.Memory.Residents), func(a, b scheduler.Occupant) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Kind, b.Kind))
	})
	fmt.Fprintf(out, "memory of %s:\n", m.Name)
	if m.Memory.GPUBytes > 0 || slices.ContainsFunc(residents, func(r scheduler.Occupant) bool { return r.GPUBytes > 0 }) {
		fmt.Fprintln(out, "  GPU", bar(residents, m.Memory.GPUBytes, letter, func(r scheduler.Occupant) int64 { return r.GPUBytes }))
	}
	fmt.Fprintln(out, "  RAM", bar(residents, m.Memory.HostBytes, letter, func(r scheduler.Occupant) int64 { return r.HostBytes }))
	t := newTable(out)
	for _, r := range residents {
		var notes []string
		for note, applies := range map[string]bool{"loading": r.Loading, "pinned": r.Pinned, "kept by keep_alive": r.Held, "reason: " + r.Reason: r.Reason != ""} {
			if applies {
				notes = append(notes, note)
			}
		}
		slices.Sort(notes)
		t.row("  "+letter(r), r.Name, string(r.Kind), humanize.IBytes(uint64(r.HostBytes+r.GPUBytes)), strings.Join(notes, ", "))
	}
	if err := t.flush(); err != nil {
		return err
	}
	var unloads []string
	for _, c := range m.Changes {
		if !c.Loaded {
			unloads = append(unloads, fmt.Sprintf("  unloaded %s (%s) %s: %s\n", c.Name, c.Kind, humanize.Time(c.Time), c.Reason))
		}
	}
	_, err := io.WriteString(out, strings.Join(unloads[max(0, len(unloads)-unloadsShown):], ""))
	return err
}

// bar draws one kind of memory. Every resident that takes some gets at least one cell.
func bar(residents []scheduler.Occupant, capacity int64, letter func(scheduler.Occupant) string, size func(scheduler.Occupant) int64) string {
	var used, sum int64
	for _, r := range residents {
		used += max(0, size(r))
	}
	words := humanize.IBytes(uint64(used)) + " used"
	if capacity >= unknownCapacity {
		capacity = 0
	} else {
		words += ", " + humanize.IBytes(uint64(max(0, capacity-used))) + " free"
	}
	cells := ""
	for _, r := range residents {
		if size(r) > 0 {
			sum += size(r)
			end := int(math.Round(barWidth * float64(sum) / float64(max(used, capacity))))
			cells += strings.Repeat(letter(r), max(1, end-len(cells)))
		}
	}
	return "[" + cells + strings.Repeat(".", max(0, barWidth-len(cells))) + "] " + words
}
