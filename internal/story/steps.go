package story

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"tandem/internal/units"
)

// noticeable is the shortest wait, in seconds, that becomes a step.
const noticeable = 0.05

// Texts of steps that the entry machine records as delays, and a peer reports in its attempt.
const (
	LoadingModel     = "loading the model"
	WaitingForMemory = "waiting for memory"
)

// AskedInVain is the text of a delay at a machine that did not answer.
const AskedInVain = "asked in vain"

// span is a step whose times are not final yet.
type span struct {
	Step
	start, end float64
}

type timeline struct {
	Facts
	spans []span
}

func layOut(f Facts) (machines []string, steps []Step) {
	t := &timeline{Facts: f}
	for _, d := range f.Delays {
		t.add(t.at(d.Began), t.at(d.Ended), Step{Machine: d.Machine, Kind: d.Kind, Text: d.Text, Failed: d.Failed})
	}
	machines = []string{f.Entry}
	continues := false
	for _, a := range f.Attempts {
		t.addAttempt(a, continues)
		continues = continues || a.Written > 0
		machines = appendNew(machines, a.Machine)
	}
	t.addRouting()
	steps = t.steps()
	for _, s := range steps {
		machines = appendNew(machines, s.Machine)
	}
	return machines, steps
}

func appendNew(list []string, item string) []string {
	if slices.Contains(list, item) {
		return list
	}
	return append(list, item)
}

func (t *timeline) at(instant time.Time) float64 { return instant.Sub(t.Began).Seconds() }

func (t *timeline) add(start, end float64, s Step) {
	if s.Machine == "" || s.Kind == Waiting && !s.Failed && end-start < noticeable {
		return
	}
	end = min(max(end, 0), t.Seconds)
	t.spans = append(t.spans, span{s, min(max(start, 0), end), end})
}

// steps resolves overlaps, which arise from nested delays and from durations that other machines
// measured. The span that ends first keeps its time.
func (t *timeline) steps() []Step {
	slices.SortStableFunc(t.spans, func(a, b span) int { return cmp.Compare(a.end, b.end) })
	steps := make([]Step, 0, len(t.spans))
	busyUntil := map[string]float64{}
	for _, s := range t.spans {
		s.Start = max(s.start, busyUntil[s.Machine])
		s.Seconds = s.end - s.Start
		busyUntil[s.Machine] = s.end
		steps = append(steps, s.Step)
	}
	slices.SortStableFunc(steps, func(a, b Step) int { return cmp.Compare(a.Start, b.Start) })
	return steps
}

// addRouting fills the time before all other steps.
func (t *timeline) addRouting() {
	routing := span{Step: Step{Machine: t.Entry, Kind: Routing, Text: "preparing the request"}, end: t.Seconds}
	for _, s := range t.spans {
		routing.end = min(routing.end, s.start)
	}
	if len(t.Attempts) > 0 && t.Attempts[0].Machine != t.Entry {
		routing.Text = "passing the request to " + t.Attempts[0].Machine
	} else if routing.end < noticeable {
		return
	}
	t.spans = slices.Insert(t.spans, 0, routing)
}

// addAttempt counts back from the first token, because machines share no clock.
func (t *timeline) addAttempt(a Attempt, continues bool) {
	silent := t.at(a.Ended)
	if a.hasRead() {
		read := t.at(a.Read)
		reading := read - a.Prefill.Seconds()
		queued := reading - a.Queue.Seconds()
		t.addLoad(a, queued)
		t.addQueue(a, queued, reading)
		t.addReading(a, reading, read, continues)
	} else {
		t.addUnfinished(a)
	}
	if a.Written > 0 {
		silent = t.at(a.Wrote)
		t.addOnParts(a, t.at(a.Read), silent, Step{Kind: Writing, Tokens: a.Written, Text: "writing " + tokens(a.Written)})
	}
	for _, machine := range a.Gone {
		t.add(silent, t.at(a.Ended), Step{Machine: machine, Kind: Interrupted, Text: "interrupted: it was lost", Failed: true})
	}
	if a.Loss != "" {
		t.add(silent, t.at(a.Ended), Step{Machine: a.Machine, Kind: Interrupted, Text: "interrupted: it " + string(a.Loss), Failed: true})
	}
}

func (t *timeline) addUnfinished(a Attempt) {
	queued := t.at(a.Began.Add(a.ModelWait + a.Load))
	t.addLoad(a, queued)
	step := Step{Machine: a.Machine, Kind: Reading, Text: "waiting or reading"}
	if a.KV.Queued {
		step = Step{Machine: a.Machine, Kind: Waiting, Text: "waiting"}
	}
	t.add(queued, t.at(a.Ended), step)
}

func (t *timeline) addLoad(a Attempt, end float64) {
	start := end - a.Load.Seconds()
	t.add(start-a.ModelWait.Seconds(), start, Step{Machine: a.Machine, Kind: Waiting, Text: WaitingForMemory})
	if a.Load > 0 {
		t.add(start, end, Step{Machine: a.Machine, Kind: Loading, Text: LoadingModel})
	}
}

// addQueue divides the time before the machine began to read: it waited for a slot, took what it had
// cached, and received KV.
func (t *timeline) addQueue(a Attempt, start, end float64) {
	in := a.transfer(ReadFetched)
	if remote := a.transfer(ReadRemote); a.Remote > 0 || remote.Failure != "" {
		in = remote
	}
	arrived := a.Fetched + a.Remote
	if arrived > 0 && in.Bytes == 0 { // an older peer does not divide this time
		in.Seconds = end - start
	}
	receiving := max(start, end-in.Seconds)
	restoring := max(start, min(receiving, end-a.KV.Restore.Seconds()))
	t.add(start, restoring, Step{Machine: a.Machine, Kind: Waiting, Text: "waiting"})
	if a.Cached > 0 {
		t.add(restoring, receiving, Step{Machine: a.Machine, Kind: Cache, Tokens: a.Cached, Source: a.KV.Source,
			Text: fmt.Sprintf("taking %s from %s", tokens(a.Cached), a.KV.Source.place())})
	}
	if arrived == 0 && in.Failure == "" {
		return
	}
	failed := in.Failure != ""
	text := fmt.Sprintf("receiving %s from %s", in.amount(), a.senders(in.Method))
	if arrived == 0 {
		text = "waiting in vain for " + in.peer()
	}
	t.add(receiving, end, Step{Machine: a.Machine, Kind: Receiving, Tokens: arrived, Bytes: in.Bytes, From: in.From, Failed: failed, Text: text})
	switch {
	case arrived == 0:
		t.add(receiving, end, Step{Machine: in.From, Kind: Sending, Failed: true, Text: "delivering nothing usable"})
	case in.Method == ReadRemote: // the peer begins while the request waits for its slot
		t.add(start, end, Step{Machine: in.From, Kind: Reading, Tokens: a.Remote, Failed: failed, Text: "reading " + tokens(a.Remote)})
	default:
		t.addSenders(a, in.From, receiving, end)
	}
}

// addSenders leaves out the peers that sent nothing, except for the one that the receiving step names.
func (t *timeline) addSenders(a Attempt, named string, start, end float64) {
	for _, out := range a.KV.Transfers {
		if out.Method == ReadFetched && (out.Bytes > 0 || out.From == named) {
			t.add(start, end, Step{Machine: out.From, Kind: Sending, Bytes: out.Bytes, Failed: out.Failure != "", Text: "sending " + units.Bytes(out.Bytes) + " from its cache"})
		}
	}
}

func (t *timeline) addReading(a Attempt, start, end float64, continues bool) {
	own := Step{Kind: Reading, Tokens: a.ownTokens(), Text: "reading " + tokens(a.ownTokens())}
	if continues {
		own.Text = "reading up to where the answer stopped"
	}
	help := a.transfer(ReadShared)
	helped := min(end, start+cmp.Or(help.Seconds, end-start))
	if a.Shared > 0 {
		own.From = help.From
		own.Bytes = help.Bytes
		own.Text += " with " + help.peer()
		t.add(start, helped, Step{Machine: help.From, Kind: Reading, Tokens: a.Shared, Failed: help.Failure != "",
			Text: fmt.Sprintf("reading %s (%s)", tokens(a.Shared), firstLayers(help.Layers))})
	} else if help.Failure != "" {
		t.add(start, helped, Step{Machine: help.From, Kind: Sending, Failed: true, Text: "delivering nothing usable"})
	}
	t.addOnParts(a, start, end, own)
}

// addOnParts adds a step to each machine that has a part in it.
func (t *timeline) addOnParts(a Attempt, start, end float64, s Step) {
	if len(a.Parts) == 0 {
		s.Machine = a.Machine
		t.add(start, end, s)
	}
	for _, p := range a.Parts {
		part := s
		part.Machine = p.Machine
		part.Text += " (" + p.Share + ")"
		t.add(start, end, part)
	}
}
