package clusterbench

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"tandem/internal/trial"
	"tandem/internal/units"
)

const (
	chatResponse = 32 // tokens
	chatsMax     = 4  // at once on one machine
	// littleCapacity is the share below which a machine's further chats are not worth a mention.
	littleCapacity = 0.1
)

// MachineRow is what one machine does for short chats, and the verdict on it.
type MachineRow struct {
	Node    string          `json:"node"`
	Verdict string          `json:"verdict"`
	Median  MachineSample   `json:"median"`
	Samples []MachineSample `json:"samples"`

	outcome
	node *node // nil if it takes no part
}

// MachineSample is one measurement of a MachineRow.
type MachineSample struct {
	ChatSeconds    float64 `json:"chat_seconds"`     // of one chat on the idle cluster
	ChatsPerMinute float64 `json:"chats_per_minute"` // while all machines are busy
}

// measureMachines times one chat on each machine in turn, and then full slots on all at once.
func (b *bench) measureMachines(ctx context.Context) {
	rows := slices.DeleteFunc(slices.Clone(b.report.Machines), func(row *MachineRow) bool { return row.node == nil })
	samples, errs := make([]MachineSample, len(rows)), make([]error, len(rows))
	for i, row := range rows {
		b.progress("one chat on %s", row.Node)
		samples[i].ChatSeconds, errs[i] = b.chat(ctx, row.node, b.chatPrompts(row.node, 1))
	}
	b.progress("chats on all machines")
	var all errgroup.Group
	for i, row := range rows {
		prompts := b.chatPrompts(row.node, min(max(row.node.model.Slots, 1), chatsMax))
		all.Go(func() error {
			seconds, err := b.chat(ctx, row.node, prompts)
			samples[i].ChatsPerMinute = ratio(60*float64(len(prompts)), seconds)
			errs[i] = cmp.Or(errs[i], err)
			return nil
		})
	}
	_ = all.Wait() // the errors are in errs
	for i, row := range rows {
		if errs[i] != nil {
			row.fail(ctx, errs[i])
		} else {
			row.Samples = append(row.Samples, samples[i])
		}
	}
	b.evictWhenIdle(ctx, b.nodes...)
}

// chatPrompts are short, so that this pass fits any time limit.
func (b *bench) chatPrompts(n *node, count int) (prompts [][]int32) {
	for range count {
		prompts = append(prompts, b.prompt(max(1, min(MinTokens, n.model.Context-chatResponse))))
	}
	return prompts
}

// chat returns how long a node takes for some prompts that it gets at once.
func (b *bench) chat(ctx context.Context, n *node, prompts [][]int32) (seconds float64, err error) {
	began := time.Now()
	wave, ctx := errgroup.WithContext(ctx)
	for _, prompt := range prompts {
		wave.Go(func() error {
			_, err := b.trial(ctx, n.id, trial.Request{Source: trial.Local, Prompt: prompt, Generate: chatResponse}, nil)
			return err
		})
	}
	err = wave.Wait()
	return time.Since(began).Seconds(), err
}

// judgeMachines gives each machine its verdict. noTime is why one was not reached.
func (r *Report) judgeMachines(noTime string) {
	var measured []*MachineRow
	var capacity float64
	for _, row := range r.Machines {
		row.Median = MachineSample{
			ChatSeconds:    medianOf(row.Samples, func(s MachineSample) float64 { return s.ChatSeconds }),
			ChatsPerMinute: medianOf(row.Samples, func(s MachineSample) float64 { return s.ChatsPerMinute }),
		}
		if len(row.Samples) == 0 {
			row.Verdict = fmt.Sprintf("%s was not measured: %s.", row.Node, cmp.Or(row.failure, noTime))
			continue
		}
		measured = append(measured, row)
		capacity += row.Median.ChatsPerMinute
	}
	slices.SortStableFunc(measured, func(a, b *MachineRow) int { return cmp.Compare(a.Median.ChatSeconds, b.Median.ChatSeconds) })
	for i, row := range measured {
		own := units.Latency(row.Median.ChatSeconds)
		if len(measured) == 1 {
			row.Verdict = fmt.Sprintf("%s is the only machine that was measured: a short chat takes %s.", row.Node, own)
			break
		}
		other := measured[0] // the fastest of the others
		if i == 0 {
			other = measured[1]
		}
		more := ratio(row.Median.ChatsPerMinute, capacity-row.Median.ChatsPerMinute)
		times := fmt.Sprintf("a short chat takes %s there, and %s on %s", own, units.Latency(other.Median.ChatSeconds), other.Node)
		switch {
		case row.Median.ChatSeconds*closeEnough < other.Median.ChatSeconds:
			row.Verdict = fmt.Sprintf("%s helps every chat: %s. With it, a busy cluster serves %.0f %% more.", row.Node, times, 100*more)
		case more >= littleCapacity:
			row.Verdict = fmt.Sprintf("%s helps when several chats run at once: with it, a busy cluster serves %.0f %% more. Alone, %s.", row.Node, 100*more, times)
		default:
			row.Verdict = fmt.Sprintf("%s hardly helps with this model: %s. Give it a smaller model or an embedder.", row.Node, times)
		}
	}
}

func (r *Report) verdicts() (all []string) {
	for _, row := range r.Machines {
		all = append(all, row.Verdict)
	}
	return all
}
