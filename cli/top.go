package cli

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"
	"golang.org/x/term"

	"tandem/internal/platform/console"
	"tandem/internal/units"
	"tandem/node"
	"tandem/node/api"
)

// Bounds of the live view.
const (
	topRequests = 10                     // requests that ended lately are shown
	topFastest  = 200 * time.Millisecond // the shortest interval
	topSlowest  = time.Hour
	topPatience = 10 * time.Second // a node that does not answer for so long is said to be gone
)

// Sequences that terminals of the last decades know.
const (
	screenOpen  = "\x1b[?1049h\x1b[?25l\x1b[?7l" // another screen, no cursor, long lines are cut
	screenClose = "\x1b[?7h\x1b[?25h\x1b[?1049l"
	screenHome  = "\x1b[H"
	lineRest    = "\x1b[K"
	screenRest  = "\x1b[J"
)

func (a *app) topCommand() *cobra.Command {
	var asJSON bool
	var every time.Duration
	cmd := &cobra.Command{Use: "top", Short: "Watch nodes, models and requests; Ctrl-C exits", Args: noArgs,
		Long: "top shows the node at --listen, its view of the other nodes, and its recently finished requests.\n" +
			"If the output is not a terminal, it prints one snapshot.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if every < topFastest || every > topSlowest {
				return usageError{fmt.Errorf("--every: %s; allowed: %s to %s", every, topFastest, topSlowest)}
			}
			c, _, err := a.config()
			if err != nil {
				return err
			}
			v := &topView{client: newClient(c), every: every}
			out, isFile := rawOutput(a.env.Out).(*os.File)
			switch {
			case asJSON:
				if err := v.ask(cmd.Context()); err != nil {
					return err
				}
				return printJSON(a.env.Out, topJSON{v.status, v.recent.Requests})
			case !isFile || !console.EnableANSI(out):
				if err := v.ask(cmd.Context()); err != nil {
					return err
				}
				return v.print(a.env.Out)
			}
			return v.watch(cmd.Context(), out)
		}}
	cmd.Flags().DurationVar(&every, "every", time.Second, "refresh interval")
	return jsonFlag(cmd, &asJSON)
}

// topJSON is what `top --json` prints.
type topJSON struct {
	Status   node.Status             `json:"status"`
	Requests []*node.RequestTimeline `json:"requests"`
}

// topView is what top shows. It belongs to one goroutine.
type topView struct {
	width int // of the terminal; 0: there is none

	client *client
	every  time.Duration

	status node.Status
	recent node.RecentRequests
	usage  node.UsageReport
	asked  time.Time
	rates  map[string]tokenRate // by model, between the last two looks
	before map[string]tokenCount
}

type tokenCount struct{ computed, generated int64 }
type tokenRate struct{ prefill, decode float64 } // tokens a second

// ask looks once.
func (v *topView) ask(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, topPatience)
	defer cancel()
	var s node.Status
	if err := v.client.get(ctx, "/admin/status", &s); err != nil {
		return err
	}
	if err := v.client.get(ctx, fmt.Sprintf("/admin/requests?limit=%d", topRequests), &v.recent); err != nil {
		return err
	}
	v.learn(s, time.Now())
	usage, err := v.client.usage(ctx, "week")
	if err == nil {
		v.usage = usage
	}
	return err
}

// learn takes over a state and works out rates from the one before. A model that was
// loaded anew counts from zero.
func (v *topView) learn(s node.Status, now time.Time) {
	passed := now.Sub(v.asked).Seconds()
	counts, rates := map[string]tokenCount{}, map[string]tokenRate{}
	for _, m := range s.Models {
		c := tokenCount{m.Computed, m.Generated}
		counts[m.Name] = c
		if old, ok := v.before[m.Name]; ok && passed > 0 && c.computed >= old.computed && c.generated >= old.generated {
			rates[m.Name] = tokenRate{float64(c.computed-old.computed) / passed, float64(c.generated-old.generated) / passed}
		}
	}
	v.status, v.before, v.rates, v.asked = s, counts, rates, now
}

// watch shows the view on a terminal until ctx ends.
func (v *topView) watch(ctx context.Context, out *os.File) error {
	if err := v.ask(ctx); err != nil {
		return err // before the screen is changed
	}
	if _, err := io.WriteString(out, screenOpen); err != nil {
		return err
	}
	defer io.WriteString(out, screenClose)
	tick := time.NewTicker(v.every)
	defer tick.Stop()
	var trouble error
	for {
		_, rows, err := term.GetSize(int(out.Fd())) // it may have changed
		if err != nil {
			rows = 0
		}
		v.width = terminalWidth(out)
		if err := v.draw(out, rows, trouble); err != nil {
			return err
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return nil
		}
		if trouble = v.ask(ctx); trouble != nil && ctx.Err() != nil {
			return nil
		}
	}
}

// draw writes one screen over the one before: as many lines as it has rows, or all if
// rows is 0.
func (v *topView) draw(out io.Writer, rows int, trouble error) error {
	text := screenBuffer{width: v.width}
	var screen bytes.Buffer
	if trouble != nil {
		fmt.Fprintf(&text, "NO RESPONSE since %s: %v\n\n", v.asked.Format(time.TimeOnly), printable(trouble.Error()))
	}
	if err := v.print(&text); err != nil {
		return err
	}
	screen.WriteString(screenHome)
	for line := range bytes.Lines(escapeControls(text.Bytes())) {
		if rows--; rows == 0 {
			break // the last row stays empty: a line's end there would scroll
		}
		screen.Write(bytes.TrimRight(line, "\n"))
		screen.WriteString(lineRest + "\r\n")
	}
	screen.WriteString(screenRest)
	_, err := out.Write(screen.Bytes())
	return err
}

func (v *topView) print(out io.Writer) error {
	s := v.status
	head := fmt.Sprintf("%s  %s  %s  %s  up %s\n", s.Node.Name, s.Node.Role, s.Node.Version, readiness(s), units.Seconds(s.Node.UptimeSeconds))
	head += fmt.Sprintf("requests %d running, %d queued   KV %s in memory, %s on disk\n%s\n\n", s.Requests.Running, s.Requests.Queued,
		humanize.IBytes(uint64(s.KV.RAMBytes)), humanize.IBytes(uint64(s.KV.DiskBytes)), cacheSavings(v.usage))
	io.WriteString(out, wrapLines(head, terminalWidth(out)))
	models := newTable(out, "MODEL", "RUNNING", "QUEUED", "KV TOKENS", "PREFILL/S", "DECODE/S", "MEMORY")
	for _, m := range s.Models {
		prefill, decode := "", ""
		if r, ok := v.rates[m.Name]; ok {
			prefill, decode = units.Rate(r.prefill), units.Rate(r.decode)
		}
		models.row(fittedName(out, m.Name), fmt.Sprintf("%d of %d", m.Running, m.Slots), fmt.Sprint(m.Queued), fmt.Sprintf("%d of %d", m.KVTokens, m.KVCells), prefill, decode, humanize.IBytes(uint64(m.MemoryBytes)))
	}
	err := models.flush()
	fmt.Fprintln(out)
	err = errors.Join(err, printMembers(out, s), v.printRequests(out))
	fmt.Fprintln(out)
	printFindings(out, s)
	return err
}

// printRequests has fewer columns on a terminal, where `tandem trace` tells the rest.
func (v *topView) printRequests(out io.Writer) error {
	narrow := terminalWidth(out) > 0
	t := newTable(out, "ENDED", "MODEL", "OUTCOME", "PROMPT", "CACHED", "OUTPUT", "TTFT", "TOTAL", "NODE", "REASON")
	if narrow {
		t = newTable(out, "ENDED", "MODEL", "TOKENS", "TTFT", "TOTAL", "READ BY", "WRITTEN BY")
	}
	for _, r := range slices.Backward(v.recent.Requests) {
		r.EnsureStory(v.status.Node.Name)
		ended := endOf(r).Local().Format(time.TimeOnly)
		writer := r.Story.Writer
		if r.Error != "" || r.Outcome == string(api.OutcomeCancelled) {
			writer = "(" + r.Outcome + ")"
		}
		if narrow {
			t.row(ended, fittedName(out, r.Model), fmt.Sprintf("%d+%d", r.PromptTokens, r.CompletionTokens), brief(r.TTFTSeconds), brief(r.Seconds), r.Story.Reader, writer)
		} else {
			t.row(ended, r.Model, r.Outcome, fmt.Sprint(r.PromptTokens), fmt.Sprint(r.CachedTokens), fmt.Sprint(r.CompletionTokens), brief(r.TTFTSeconds), brief(r.Seconds), r.Node, r.Story.Summary)
		}
	}
	return t.flush()
}

// fittedName shortens a model's name to what the other columns leave of a terminal.
func fittedName(out io.Writer, model string) string {
	const otherColumns = 66
	if width := terminalWidth(out); width > 0 {
		return clipped(shortName(model), max(shortCell, width-otherColumns))
	}
	return model
}

// brief is a latency, or "" for none.
func brief(s float64) string {
	if s <= 0 {
		return ""
	}
	return units.Latency(s)
}

// clipped is the first n characters of a text.
func clipped(s string, n int) string {
	if runes := []rune(s); len(runes) > n {
		return string(runes[:n-1]) + "…"
	}
	return s
}
