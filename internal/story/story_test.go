package story

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"tandem/internal/reason"
)

var arrival = time.Unix(1000, 0)

func at(s int) time.Time { return arrival.Add(time.Duration(s) * time.Second) }

func TestSummaries(t *testing.T) {
	const alone = "desk read the prompt and wrote the answer. "
	local := Option{Method: ReadLocal, Seconds: 1}
	for want, change := range map[string]func(*Facts, *Attempt){
		alone + "desk was chosen because it had less work waiting.": func(f *Facts, _ *Attempt) {
			f.Placement = reason.Reason{Node: "desk", KV: "448 tokens prefilled by attic", Factor: reason.ShorterQueue}
		},
		strings.TrimSpace(alone): func(f *Facts, _ *Attempt) {
			f.Placement = reason.Reason{Node: "attic", Factor: reason.ShorterQueue} // it refused the request
		},
		alone + "Getting it from attic over the 1.0 Gbit/s link would have taken about 8.00 s instead of 1.00 s.": func(_ *Facts, a *Attempt) {
			a.KV.Options = []Option{local, {ReadRemote, "attic", 8, 7.9, 125e6}}
		},
		alone + "With help from attic it would have taken about 900 ms instead of 1.00 s, which was not worth that machine's time.": func(_ *Facts, a *Attempt) {
			a.KV.Options = []Option{local, {ReadShared, "attic", 0.9, 0, 0}}
		},
		alone + "With help from attic it would have taken about 8.00 s instead of 1.00 s.": func(_ *Facts, a *Attempt) {
			a.KV.Options = []Option{local, {ReadRemote, "attic", 8, 0.1, 125e6}}
		},
		alone + "attic was asked to read it, but the link to it stalled or broke.": func(_ *Facts, a *Attempt) {
			a.KV.Transfers = []Transfer{{Method: ReadRemote, From: "attic", Failure: "lost"}}
		},
		"attic read the prompt and sent 84 MiB to desk, which wrote the answer. The reading was expected to take 500 ms that way, instead of 1.00 s on desk alone.": func(_ *Facts, a *Attempt) {
			a.Remote = 960
			a.KV = KV{Options: []Option{{Method: ReadRemote, Seconds: 0.5}, local}, Transfers: []Transfer{{Method: ReadRemote, From: "attic", Bytes: 84 << 20}}}
		},
		"attic read the prompt and sent 84 MiB to desk, which wrote the answer. The reading was expected to take 500 ms that way, instead of 1.00 s on desk alone, but it took 3.00 s.": func(_ *Facts, a *Attempt) {
			a.Remote = 960
			a.Prefill = time.Second
			a.KV = KV{Options: []Option{{Method: ReadRemote, Seconds: 0.5}, local}, Transfers: []Transfer{{Method: ReadRemote, From: "attic", Bytes: 84 << 20}}}
			a.KV.Restore = 2 * time.Second
		},
		"attic read 640 of 1,000 tokens and sent 1.0 MiB to desk, which wrote the answer. attic read only a part, because it or its link was too slow.": func(_ *Facts, a *Attempt) {
			a.Remote = 640
			a.KV.Transfers = []Transfer{{Method: ReadRemote, From: "attic", Bytes: 1 << 20, Failure: "cancelled"}}
		},
		"desk got 960 of 1,000 tokens from the cache of another machine, read the rest and wrote the answer.": func(_ *Facts, a *Attempt) {
			a.Fetched = 960 // an older peer says no more
		},
		"desk had 600 of 1,000 tokens in its cache in RAM, got 360 more from the cache of attic, read the rest and wrote the answer.": func(_ *Facts, a *Attempt) {
			a.Cached = 600
			a.Fetched = 360
			a.KV = KV{Source: RAM, Transfers: []Transfer{{Method: ReadFetched, From: "attic", Bytes: 1 << 20}}}
		},
		"attic and desk read 640 of 1,000 tokens together, and desk read the rest and wrote the answer. attic helped with only a part, because it was paused.": func(_ *Facts, a *Attempt) {
			a.Shared = 640
			a.KV.Transfers = []Transfer{{Method: ReadShared, From: "attic", Bytes: 1 << 20, Failure: FailureOf("busy", HelperPaused)}}
		},
		"attic and desk read 128 of 1,000 tokens together, and desk read the rest and wrote the answer.": func(_ *Facts, a *Attempt) {
			a.Shared = 128
			a.Helper = "attic"
		},
		"desk had 990 of 1,000 tokens in its cache, read the rest and wrote the answer.": func(_ *Facts, a *Attempt) {
			a.Cached = 990 // by another request, after attic was asked
			a.KV = KV{MinTokens: 256, Options: []Option{{Method: ReadRemote, From: "attic", Seconds: 0.5}, local}}
		},
		"desk read the prompt and began the answer. desk was interrupted after 5 tokens, and vllm@nas took over.": func(f *Facts, _ *Attempt) {
			f.Attempts = append(f.Attempts, Attempt{Machine: "vllm@nas", Upstream: true, Read: at(3), Wrote: at(3), Written: 1})
		},
		"attic and desk read the prompt together, and desk wrote the answer.": func(_ *Facts, a *Attempt) {
			a.Shared = 990
			a.Helper = "attic"
		},
		"desk and attic read the prompt and wrote the answer together, because the model is split between them.": func(_ *Facts, a *Attempt) {
			a.Parts = []Part{{"desk", Layers(0, 3)}, {"attic", Layers(4, 7)}}
		},
		"desk read the prompt and began the answer. desk became unreachable after 5 tokens. The request failed after 5 tokens: server busy.": func(f *Facts, a *Attempt) {
			a.Loss = Unreachable
			f.Outcome = "error"
			f.Error = "server_busy"
		},
		"The app cancelled the request before the first token on desk.": func(f *Facts, a *Attempt) {
			*a = Attempt{Machine: "desk"}
			f.Outcome = "cancelled"
		},
	} {
		f := Facts{Entry: "desk", Began: arrival, Seconds: 3, Outcome: "stop", Attempts: []Attempt{{Machine: "desk", Read: at(2), Wrote: at(3), Prompt: 1000, Written: 5}}}
		change(&f, &f.Attempts[0])
		if got := Build(f).Summary; got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}
}

func TestAnUneventfulStoryIsOneLine(t *testing.T) {
	for _, factor := range []reason.Factor{reason.OnlyNode, reason.NotWorthForwarding, reason.Affinity} {
		a := Attempt{Machine: "desk", Read: at(2), Wrote: at(3), Prompt: 20, Written: 5, KV: KV{MinTokens: 256}}
		s := Build(Facts{Entry: "desk", Began: arrival, Seconds: 3, Attempts: []Attempt{a}, Placement: reason.Reason{Node: "desk", Factor: factor}})
		if s.Summary != "desk read the prompt and wrote the answer." || len(s.Notes) > 0 || s.Cause != CauseShort {
			t.Errorf("%+v", s)
		}
	}
}

func TestAFetchCreditsEachPeerThatSentSomething(t *testing.T) {
	a := Attempt{Machine: "desk", Read: at(2), Wrote: at(3), Queue: time.Second, Prompt: 1000, Fetched: 960, Written: 5}
	a.KV.Transfers = []Transfer{{Method: ReadFetched, From: "broken"}, {Method: ReadFetched, From: "attic", Bytes: 2 << 20}, {Method: ReadFetched, From: "nas", Bytes: 1 << 20}}
	s := Build(Facts{Entry: "desk", Began: arrival, Seconds: 3, Attempts: []Attempt{a}})
	if !strings.Contains(s.Summary, "cache of attic and nas,") || s.Find(Receiving).Text != "receiving 3.0 MiB from attic and nas" || slices.Contains(s.Machines, "broken") ||
		fmt.Sprint(s.LentTokens) != "map[attic:640 nas:320]" {
		t.Errorf("%+v", s)
	}
}

func pick[T any](r *rand.Rand, list ...T) T { return list[r.IntN(len(list))] }

// randomAttempt has durations that need not fit its instants, as if from a peer with a bad clock.
func randomAttempt(r *rand.Rand, start int) Attempt {
	duration := func() time.Duration { return time.Duration(r.IntN(3) * r.IntN(2e9)) }
	a := Attempt{Machine: pick(r, "desk", "attic"), Began: at(start), Ended: at(start + 10), Prompt: 1000, Peer: "peer",
		Load: duration(), ModelWait: duration(), Queue: duration(), Prefill: duration(), KV: KV{Restore: duration(), MinTokens: pick(r, 0, 256)}}
	if r.IntN(5) == 0 {
		return a
	}
	a.Read = at(start + 5)
	a.Wrote = at(start + 8)
	a.Written = 1 + r.IntN(50)
	a.Cached = pick(r, 0, r.IntN(900))
	method := pick(r, ReadLocal, ReadRemote, ReadFetched, ReadShared)
	a.KV.Options = []Option{{Method: method, From: "peer", Seconds: r.Float64()}, {pick(r, ReadLocal, ReadRemote), "peer", r.Float64(), r.Float64(), 1e8}}
	if method == ReadLocal {
		return a
	}
	wanted := a.Prompt - a.Cached - 1
	got := pick(r, 0, r.IntN(wanted), wanted)
	*map[Method]*int{ReadRemote: &a.Remote, ReadFetched: &a.Fetched, ReadShared: &a.Shared}[method] = got
	a.KV.Transfers = []Transfer{{Method: method, From: "peer", Bytes: int64(got) << 10, Seconds: duration().Seconds()}}
	if got < wanted {
		a.KV.Transfers[0].Failure = pick(r, "lost", "cancelled", "of a newer peer")
	}
	if older := r.IntN(4) == 0; older {
		a.KV = KV{}
	}
	return a
}

func randomFacts(r *rand.Rand) Facts {
	f := Facts{Entry: "desk", Began: arrival, Outcome: pick(r, "stop", "cancelled", "error"), Placement: reason.Reason{Node: "desk", KV: "448 tokens prefilled by planned", Factor: reason.FasterDecode}}
	count := r.IntN(4)
	for i := range count {
		a := randomAttempt(r, 10*i)
		if i < count-1 {
			a.Loss = pick(r, Unreachable, Paused, Failed)
		}
		f.Attempts = append(f.Attempts, a)
		f.Delays = append(f.Delays, Delay{Machine: a.Machine, Kind: Waking, Text: "waking up", Began: at(r.IntN(40) - 5), Ended: at(r.IntN(40))})
	}
	f.Seconds = float64(10 * count)
	return f
}

func checkLanes(s *Story) error {
	const rounding = 1e-9
	busyUntil := map[string]float64{}
	for i, step := range s.Steps {
		inOrder := i == 0 || s.Steps[i-1].Start <= step.Start
		fits := step.Seconds >= 0 && step.Start+rounding >= busyUntil[step.Machine] && step.Start+step.Seconds <= s.Seconds+rounding
		hasLanes := slices.Contains(s.Machines, step.Machine) && (step.From == "" || slices.Contains(s.Machines, step.From))
		if !inOrder || !fits || !hasLanes || step.Text == "" {
			return fmt.Errorf("step %d cannot be drawn", i)
		}
		busyUntil[step.Machine] = step.Start + step.Seconds
	}
	return nil
}

// checkTruth requires that each token and each loss is told once, and that only delivered help is credited.
func checkTruth(f Facts, s *Story) error {
	var prompt, written, losses int
	for _, a := range f.Attempts {
		written += a.Written
		if a.hasRead() {
			prompt += a.Prompt
		}
		if a.Loss != "" {
			losses++
			if !strings.Contains(s.Summary, a.Machine+" "+string(a.Loss)) {
				return fmt.Errorf("the loss of %s is not told", a.Machine)
			}
		}
	}
	for _, step := range s.Steps {
		switch {
		case step.Kind == Interrupted:
			losses--
		case step.Kind == Writing:
			written -= step.Tokens
		case step.Machine != "peer":
			prompt -= step.Tokens
		}
	}
	if prompt != 0 || written != 0 || losses != 0 {
		return fmt.Errorf("the steps miss %d prompt tokens, %d written ones and %d losses", prompt, written, losses)
	}
	a, read := first(f.Attempts, Attempt.hasRead)
	failed := len(a.KV.Transfers) > 0 && a.KV.Transfers[0].Failure != ""
	if read != (s.Reading != "") || failed != (s.Cause == CauseTransferFailed) || s.Reader == "peer" && a.Remote+a.Fetched+a.Shared == 0 {
		return fmt.Errorf("the reading of %+v is told wrongly", a)
	}
	deniesHelp := strings.Contains(s.Summary, "was asked to") && a.Remote+a.Fetched+a.Shared > 0
	if deniesHelp || failed && strings.Contains(s.Summary, "prompt together") {
		return fmt.Errorf("the summary of %+v contradicts itself", a)
	}
	return nil
}

func TestRandomStoriesAreTrueAndCanBeDrawn(t *testing.T) {
	for seed := range uint64(2000) {
		f := randomFacts(rand.New(rand.NewPCG(seed, 0)))
		s := Build(f)
		text, err := json.Marshal(s)
		for _, err := range []error{err, checkLanes(s), checkTruth(f, s)} {
			if err != nil {
				t.Fatalf("seed %d: %v: %s", seed, err, text)
			}
		}
		for _, wrong := range []string{"planned", "%!", "null", "  ", `"summary":""`} {
			if strings.Contains(string(text), wrong) {
				t.Fatalf("seed %d: %q in %s", seed, wrong, text)
			}
		}
	}
}

func TestAJournalIsBounded(t *testing.T) {
	j := JournalOf(WithJournal(context.Background(), &Journal{}))
	for i := range 100 {
		j.AddDelay(Delay{Text: "waking up", Began: at(i), Ended: at(i + 1)})
		j.AddDelay(Delay{Text: fmt.Sprint(i)})
		j.AddAttempt(Attempt{Written: i})
	}
	delays, attempts := j.Entries()
	if len(delays) != entriesMax || !delays[0].Ended.Equal(at(100)) || len(attempts) != entriesMax || attempts[entriesMax-1].Written != 99 {
		t.Errorf("%+v\n%+v", delays, attempts)
	}
}

func TestRefusalsSayWhatToMend(t *testing.T) {
	for want, f := range map[string]Facts{
		`the cluster has no model "mini"`:                                  {Error: "model_not_found", Refused: Refusal{Model: "mini", Field: "model"}},
		`its field "top_p" is not valid`:                                   {Error: "invalid_request_error", Refused: Refusal{Field: "top_p"}},
		"its prompt has 6,000 tokens, and the model's context holds 4,096": {Error: "context_length_exceeded", Refused: Refusal{Tokens: 6000, Context: 4096}},
		"no machine could take it now":                                     {Error: "overloaded"},
	} {
		f.Outcome = "rejected"
		if got := Build(f).Summary; got != "The request was refused: "+want+"." {
			t.Errorf("%q, want %q", got, want)
		}
	}
}
