package story

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"

	"tandem/internal/reason"
	"tandem/internal/units"
)

// summarize tells who read the prompt and why, who took over, and how the request ended.
func (s *Story) summarize(f Facts) {
	var sentences []string
	written := 0
	for i, a := range f.Attempts {
		if a.hasRead() && s.Reading == "" {
			sentences = append(sentences, s.tellReading(f, i)...)
		}
		written += a.Written
		if a.Loss != "" {
			sentences = append(sentences, handover(a, f.Attempts[i+1:], written))
		}
	}
	s.Summary = strings.Join(nonEmpty(append(sentences, ending(f, written))), " ")
	if s.Summary == "" {
		s.Summary = "The request had no prompt to read."
	}
	if f.Choices > 1 {
		s.Notes = append(s.Notes, fmt.Sprintf("This is the first of the request's %d answers.", f.Choices))
	}
	s.Notes = nonEmpty(slices.Concat(s.Notes, f.Placement.Notes(f.Entry), f.Notes))
}

func nonEmpty(list []string) []string {
	return slices.DeleteFunc(list, func(s string) bool { return s == "" })
}

// tellReading describes the first attempt that read the whole prompt.
func (s *Story) tellReading(f Facts, index int) []string {
	a := f.Attempts[index]
	s.Reading = a.method()
	s.Reader = a.Machine
	if s.Reading == ReadRemote || s.Reading == ReadShared || s.Reading == ReadFetched {
		s.Reader = a.transfer(s.Reading).From
	}
	var why, chosen string
	s.Cause, why = a.cause()
	uneventful := s.Cause == CauseShort && f.Placement.Factor.IsRoutine()
	if index == 0 && f.Placement.Node == a.Machine && !uneventful {
		chosen = f.Placement.Sentence()
	}
	// Unless another machine could have read the prompt, the choice of this one is the reason.
	if chosen != "" && (why == "" || s.Cause == CauseAlone) {
		why, chosen = chosen, why
	}
	s.Notes = append(s.Notes, chosen)
	if s.Cause == CauseAlone && f.Placement.Factor == reason.OnlyWithModel {
		s.Notes = append(s.Notes, `Other machines can help once they have the model: "tandem pull --all" copies it.`)
	}
	s.LentTokens = a.lent()
	if a.Fetched > 0 && s.Reading != ReadFetched {
		s.Notes = append(s.Notes, fmt.Sprintf("%s came from the cache of %s.", tokens(a.Fetched), a.senders(ReadFetched)))
	}
	if a.KV.NoSharing != "" {
		s.Notes = append(s.Notes, "The reading could not be shared: "+a.KV.NoSharing+".")
	}
	s.FasterLink = a.fasterLink()
	if link := s.FasterLink; link.Seconds > 0 {
		s.Notes = append(s.Notes, fmt.Sprintf("A 10 Gbit/s link between %s and %s would have saved about %s.", link.From, link.To, units.Latency(link.Seconds)))
	}
	if f.Pooled {
		return []string{a.machines() + " read the inputs.", why}
	}
	wrote := "wrote the answer"
	if _, lost := first(f.Attempts[index:], func(a Attempt) bool { return a.Loss != "" }); lost || ending(f, 0) != "" {
		wrote = "began the answer"
	}
	return []string{a.whoRead(wrote), why}
}

func (a Attempt) whoRead(wrote string) string {
	method := a.method()
	in := a.transfer(method)
	prompt := "the prompt"
	if kept := a.Cached + a.Fetched; kept > 0 && 2*kept >= a.Prompt {
		prompt = "the new part of the prompt"
	}
	switch method {
	case ReadUpstream:
		return fmt.Sprintf("The upstream server %s read %s and %s.", a.Machine, prompt, wrote)
	case ReadSplit:
		return fmt.Sprintf("%s read %s and %s together, because the model is split between them.", a.machines(), prompt, wrote)
	case ReadShared:
		if in.Failure != "" || 2*a.Shared < a.ownTokens() {
			return fmt.Sprintf("%s and %s read %s together, and %[2]s read the rest and %[4]s.", in.peer(), a.Machine, a.ofPrompt(a.Shared), wrote)
		}
		return fmt.Sprintf("%s and %s read %s together, and %[2]s %[4]s.", in.peer(), a.Machine, prompt, wrote)
	case ReadRemote:
		if in.Failure != "" || a.Remote < a.ownTokens() {
			prompt = a.ofPrompt(a.Remote)
		}
		return fmt.Sprintf("%s read %s and sent %s to %s, which %s.", in.peer(), prompt, in.amount(), a.Machine, wrote)
	case ReadFetched:
		got := "got " + a.ofPrompt(a.Fetched)
		if a.Cached > 0 {
			got = fmt.Sprintf("had %s in %s, got %s more", a.ofPrompt(a.Cached), a.KV.Source.place(), humanize.Comma(int64(a.Fetched)))
		}
		return fmt.Sprintf("%s %s from the cache of %s, read the rest and %s.", a.Machine, got, a.senders(method), wrote)
	case ReadCached:
		return fmt.Sprintf("%s had %s in %s, read the rest and %s.", a.Machine, a.ofPrompt(a.Cached), a.KV.Source.place(), wrote)
	}
	if a.Remote+a.Fetched > 0 {
		prompt = a.ofPrompt(a.ownTokens())
	}
	return fmt.Sprintf("%s read %s and %s.", a.Machine, prompt, wrote)
}

func handover(lost Attempt, later []Attempt, written int) string {
	text := fmt.Sprintf("%s %s %s", lost.Machine, lost.Loss, after(written))
	if len(lost.Gone) > 0 {
		text = fmt.Sprintf("The split model lost %s %s", inWords(lost.Gone), after(written))
	}
	switch {
	case len(later) == 0:
		return text + "."
	case len(lost.Gone) > 0:
		return text + ", and " + later[0].machines() + " continued."
	case later[0].machines() == lost.Machine:
		return text + ", and then continued."
	}
	return text + ", and " + later[0].machines() + " took over."
}

// ending is "" for a request that succeeded.
func ending(f Facts, written int) string {
	var code, when string
	if f.Error != "" {
		code = ": " + f.problem()
	}
	if !f.Pooled {
		when = " " + after(written)
	}
	if n := len(f.Attempts); written == 0 && n > 0 && f.Attempts[n-1].Loss == "" {
		when += " on " + f.Attempts[n-1].Machine
	}
	switch f.Outcome {
	case "cancelled":
		return "The app cancelled the request" + when + "."
	case "error":
		return "The request failed" + when + code + "."
	case "rejected":
		return "The request was refused" + code + "."
	}
	return ""
}

// problem is the error's code in words.
func (f Facts) problem() string {
	words := strings.ReplaceAll(f.Error, "_", " ")
	r := f.Refused
	switch {
	case f.Error == "overloaded" && len(f.Attempts) > 0: // the code of all that is worth a retry
		return "no machine could continue it"
	case f.Error == "overloaded":
		return "no machine could take it now"
	case f.Error == "model_not_found" && r.Model != "":
		return fmt.Sprintf("the cluster has no model %q", r.Model)
	case r.Context > 0:
		return fmt.Sprintf("its prompt has %s, and the model's context holds %s", tokens(r.Tokens), humanize.Comma(int64(r.Context)))
	case f.Error == "invalid_request_error" && r.Field != "":
		return fmt.Sprintf("its field %q is not valid", r.Field)
	case r.Field != "" && r.Field != "model":
		return fmt.Sprintf("%s, in its field %q", words, r.Field)
	}
	return words
}

func after(written int) string {
	if written == 0 {
		return "before the first token"
	}
	return "after " + tokens(written)
}

// machines lists those that computed an attempt.
func (a Attempt) machines() string {
	var names []string
	for _, p := range a.Parts {
		names = appendNew(names, p.Machine)
	}
	return cmp.Or(inWords(names), a.Machine)
}

// inWords lists names as in "a, b and c".
func inWords(names []string) string {
	if last := len(names) - 1; last > 0 {
		return strings.Join(names[:last], ", ") + " and " + names[last]
	}
	return strings.Join(names, "")
}

func (a Attempt) ofPrompt(n int) string { return humanize.Comma(int64(n)) + " of " + tokens(a.Prompt) }

func tokens(n int) string {
	if n == 1 {
		return "1 token"
	}
	return humanize.Comma(int64(n)) + " tokens"
}

func firstLayers(n int) string {
	if n == 0 {
		return "the first layers"
	}
	return Layers(0, n-1)
}

// Layers names a range of layers, including the last.
func Layers(first, last int) string {
	if first == last {
		return fmt.Sprintf("layer %d", first)
	}
	return fmt.Sprintf("layers %d to %d", first, last)
}

func (s Source) place() string {
	return "its cache" + map[Source]string{RAM: " in RAM", Disk: " on disk"}[s]
}

func (t Transfer) peer() string { return cmp.Or(t.From, "another machine") }

func (t Transfer) amount() string {
	if t.Bytes <= 0 {
		return "the result"
	}
	return units.Bytes(t.Bytes)
}
