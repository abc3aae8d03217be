package node_test

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/node/engine/enginetest"
)

var rewriteRouting = flag.Bool("rewrite-routing", false, "rewrite testdata/routing with the present decisions")

// transcript records where chats ran, whether they were held or moved, and in which order they began.
// It leaves out times, which depend on the phases of timers. The scheduler draws among costs within 1%,
// so each chat needs a size for which one replica is clearly better.
type transcript struct {
	t     *testing.T
	model string
	lines []transcriptLine
}

type transcriptLine struct {
	text string
	chat *pending // nil: a comment
}

func (tr *transcript) note(text string) {
	tr.lines = append(tr.lines, transcriptLine{text: "# " + text})
}

// send sends a prompt of about so many tokens. Prompts with one topic are prefixes of each other.
func (tr *transcript) send(entry *household.Machine, key, topic string, promptTokens, maxTokens int) *pending {
	p := sendChat(tr.t, entry, key, tr.model, "#"+topic+strings.Repeat(" the", promptTokens), maxTokens)
	text := fmt.Sprintf("%s at %s: %s, %d + %d tokens", key, entry.Spec.Name, topic, promptTokens, maxTokens)
	tr.lines = append(tr.lines, transcriptLine{text, p})
	return p
}

// settle waits for all chats, and for the reports of their ends.
func (tr *transcript) settle() {
	for _, l := range tr.lines {
		if l.chat != nil {
			l.chat.wait(tr.t)
		}
	}
	time.Sleep(2 * time.Second)
}

func (tr *transcript) compare(name string) {
	tr.settle()
	var got strings.Builder
	for _, l := range tr.lines {
		got.WriteString(l.text)
		if p := l.chat; p != nil {
			earlier := slices.DeleteFunc(slices.Clone(tr.lines), func(o transcriptLine) bool {
				return o.chat == nil || o.chat.node != p.node || !o.chat.first.Before(p.first)
			})
			fmt.Fprintf(&got, " -> %s #%d", p.node, len(earlier)+1)
			if strings.Contains(p.reason, "for a free replica") {
				got.WriteString(", held")
			}
			if _, from, moved := strings.Cut(p.reason, " in the queue of "); moved {
				got.WriteString(", moved from " + from[:2])
			}
		}
		got.WriteString("\n")
	}
	path := filepath.Join("testdata", "routing", name+".txt")
	if *rewriteRouting {
		if err := os.WriteFile(path, []byte(got.String()), 0o644); err != nil {
			tr.t.Fatal(err)
		}
	}
	want, err := os.ReadFile(path)
	if err != nil || string(want) != got.String() {
		tr.t.Errorf("the decisions differ from %s (%v); if that is intended, run with -rewrite-routing:\n%s", path, err, &got)
	}
}

// unlikeReplicas are two measured servers with prefix caches, of which a is twice as fast as b.
func unlikeReplicas(t *testing.T, h *household.House, flags string) (*replicaHouse, *transcript) {
	r := startReplicas(t, h, flags)
	r.a.Change(func(s *household.UpstreamSpec) { s.Prompts, s.PrefillRate, s.TokenTime = 16, 2000, 10*time.Millisecond })
	r.b.Change(func(s *household.UpstreamSpec) { s.Prompts = 16 })
	r.measureBoth()
	return r, &transcript{t: t, model: "shared"}
}

func TestTranscriptOfHolding(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		r, tr := unlikeReplicas(t, h, "--parallel 4")
		tr.note("long prompts are held; a short one and an urgent one pass them")
		for i := range 6 {
			tr.send(r.owner, "batch", fmt.Sprint("book", i), 9000+700*i, 5)
		}
		tr.send(r.owner, "batch", "remark", 500, 5)
		tr.send(r.owner, "owner", "urgent", 7000, 5)
		tr.settle()
		tr.note("next turns follow their KV")
		for i := range 6 {
			tr.send(r.owner, "batch", fmt.Sprint("book", i), 9300+700*i, 5).wait(t)
		}
		tr.settle()
		tr.note("all slots are taken by long responses")
		for i := range 11 {
			tr.send(r.owner, "batch", fmt.Sprint("story", i), 100, 1000+430*i)
			time.Sleep(300 * time.Millisecond)
		}
		tr.settle()
		tr.note("another entry node")
		for i, tokens := range []int{8000, 6900, 7800, 8700} {
			tr.send(r.peer, "batch", fmt.Sprint("paper", i), tokens, 5)
		}
		tr.settle()
		tr.note("a fails once, and is avoided for five seconds")
		r.a.Change(func(s *household.UpstreamSpec) { s.Failing = true })
		tr.send(r.owner, "batch", "failure", 400, 5).wait(t)
		r.a.Change(func(s *household.UpstreamSpec) { s.Failing = false })
		tr.send(r.owner, "batch", "soon after", 400, 5).wait(t)
		time.Sleep(10 * time.Second)
		tr.send(r.owner, "batch", "later", 400, 5)
		tr.compare("holding")
	})
}

func TestTranscriptOfThePresetDynamoOnUpstreams(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		r, tr := unlikeReplicas(t, h, "--parallel 8")
		tr.send(r.owner, "batch", "manual", 4000, 3000) // on a, as the faster one
		if status, body := r.owner.PostAs("key-of-the-owner-1", "/admin/cluster/settings", `{"name":"preset","value":"dynamo"}`); status != 200 {
			t.Fatal(status, body)
		}
		time.Sleep(5 * time.Second)
		for i, topic := range []string{"manual", "novel", "novel", "manual", "letter", "poem", "novel"} {
			tr.send(r.owner, "batch", topic, 4500+600*i, 2000)
			time.Sleep(time.Second)
		}
		tr.compare("dynamo")
	})
}

func TestTranscriptOfMoving(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		flags := "--parallel 1 --ctx 8192 --planner off --speculate off " + lateKeys
		pace := func(step time.Duration) household.Spec {
			return tinySpec(h, enginetest.Options{StepTime: step, TokenTime: step / 40}, flags)
		}
		nodes := startMachines(h, pace(20*time.Millisecond), pace(30*time.Millisecond))
		time.Sleep(time.Minute) // for the self-benchmarks
		tr := &transcript{t: t, model: "tiny"}
		for round, entry := range nodes {
			tr.note("n1 is taken for a minute, and n2 for nine seconds")
			tr.send(nodes[0], "batch", fmt.Sprint("epic", round), 10, 3000)
			time.Sleep(time.Second)
			tr.send(nodes[1], "batch", fmt.Sprint("tale", round), 10, 300)
			time.Sleep(time.Second)
			for i := range 3 {
				tr.send(entry, "batch", fmt.Sprint("question", round, i), 10, 150)
				time.Sleep(time.Second)
			}
			tr.send(entry, "owner", fmt.Sprint("urgent", round), 10, 150)
			tr.settle()
		}
		tr.compare("moving")
	})
}
