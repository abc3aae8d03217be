package cli

import (
	"context"
	"fmt"
	"io"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"tandem/internal/story"
	"tandem/internal/units"
	"tandem/node"
	"tandem/node/api"
)

const (
	tracesOnScreen = 4
	// peerTraceTimeout bounds the wait for a machine that has just become unreachable.
	peerTraceTimeout = 3 * time.Second
)

// printCluster prints the last requests of all machines, since each records only those that it received.
func (t *tracePrinter) printCluster(ctx context.Context, limit int) error {
	members := t.status.Cluster.Members
	lists := make([]node.RecentRequests, len(members))
	errs := make([]error, len(members))
	path := fmt.Sprintf("/admin/requests?limit=%d", limit)
	peerCtx, cancel := context.WithTimeout(ctx, peerTraceTimeout)
	defer cancel()
	var asking sync.WaitGroup
	for i, m := range members {
		if m.ID == t.status.Node.ID {
			asking.Go(func() { errs[i] = t.client.get(ctx, path, &lists[i]) })
		} else if !isAway(m) {
			asking.Go(func() { errs[i] = t.client.get(peerCtx, "/admin/nodes/"+url.PathEscape(m.ID)+path, &lists[i]) })
		}
	}
	asking.Wait()
	var all []*node.RequestTimeline
	var missing []string
	for i, m := range members {
		if errs[i] != nil && m.ID == t.status.Node.ID {
			return errs[i]
		}
		if errs[i] != nil {
			missing = append(missing, m.Name)
		}
		for _, r := range lists[i].Requests {
			r.EnsureStory(m.Name)
			all = append(all, r)
		}
	}
	slices.SortStableFunc(all, func(a, b *node.RequestTimeline) int { return endOf(a).Compare(endOf(b)) })
	var paragraphs []string
	for _, r := range all[max(0, len(all)-limit):] {
		paragraphs = append(paragraphs, requestInWords(r, t.width))
	}
	if len(all) == 0 {
		paragraphs = append(paragraphs, "No request has finished yet.\n")
	}
	if len(missing) > 0 {
		paragraphs = append(paragraphs, hanging("", printable("Not shown: requests that apps sent to "+strings.Join(missing, ", ")+", which gave no list."), t.width))
	}
	_, err := io.WriteString(t.out, strings.Join(paragraphs, "\n"))
	return err
}

func endOf(r *node.RequestTimeline) time.Time {
	return r.Began.Add(time.Duration(r.Seconds * float64(time.Second)))
}

// requestInWords is a request's story, with a line for each machine.
func requestInWords(r *node.RequestTimeline, width int) string {
	head := fmt.Sprintf("%s on %s: %s", shortName(r.Model), r.Node, units.Latency(r.Seconds))
	if r.Node == "" {
		head = fmt.Sprintf("status %d after %s", r.Status, units.Latency(r.Seconds))
		if r.Refused.Model != "" {
			head = shortName(r.Refused.Model) + ": " + head
		}
	}
	if r.TTFTSeconds > 0 {
		head += ", first token after " + units.Latency(r.TTFTSeconds)
	}
	if r.App != "" && r.App != "tandem" {
		head += ", from " + r.App
	}
	if r.Key != "" && r.Key != api.GeneratedKeyName {
		head += ", key " + r.Key
	}
	label := r.Began.Local().Format(time.TimeOnly) + "  "
	indent := strings.Repeat(" ", len(label))
	text := hanging(label, printable(head), width) + hanging(indent, printable(r.Story.Summary), width)
	for _, machine := range r.Story.Machines {
		if steps := stepsInWords(r.Story, machine); steps != "" {
			text += hanging(indent+"  "+printable(machine)+": ", printable(steps), width)
		}
	}
	for _, detail := range []string{strings.Join(r.Story.Notes, " "), r.Warning} {
		if detail != "" {
			text += hanging(indent, printable(detail), width)
		}
	}
	return text
}

func stepsInWords(s *story.Story, machine string) string {
	var parts []string
	for _, step := range s.Steps {
		if step.Machine == machine {
			parts = append(parts, units.Latency(step.Seconds)+" "+step.Text)
		}
	}
	return strings.Join(parts, ", ")
}
