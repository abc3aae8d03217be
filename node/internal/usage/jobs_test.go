package usage

import (
	"slices"
	"testing"

	"tandem/node/internal/contract"
	"tandem/node/internal/event"
	"tandem/node/internal/telemetry"
)

func TestOnlyHitsBeyondOneSlotCountAsSaved(t *testing.T) {
	s := openIn(t.TempDir())
	for i, turn := range []struct {
		blocks []string
		cached int
		load   float64
		want   float64 // of 10 s
	}{
		{[]string{"a1", "a2"}, 128, 0, 0},               // from the disk, after a start
		{[]string{"a1", "a2", "a3"}, 140, 0, 10},        // the next turn
		{[]string{"b1", "b2"}, 0, 0, 0},                 // another conversation
		{[]string{"a1", "a2", "a3", "a4"}, 256, 0, 2.5}, // the first again; the slot may share most of a block
		{[]string{"a1", "a2", "a3", "a4"}, 256, 3, 0},   // after the model was unloaded
	} {
		r := &telemetry.RequestTimeline{Model: "m", BlockTokens: 64, Blocks: turn.blocks, PromptTokens: 64*len(turn.blocks) + 5, CachedTokens: turn.cached,
			CompletionTokens: 20, LoadSeconds: turn.load, Saved: contract.Savings{CacheSeconds: 10}}
		if got := s.slotSeconds(r); got != turn.want {
			t.Errorf("turn %d: one slot would have saved %v s, want %v", i, got, turn.want)
		}
	}
}

func TestALostMachineCouldNotHaveTakenItsRequest(t *testing.T) {
	r := &telemetry.RequestTimeline{Node: "attic", Moves: []event.RequestMoved{{From: "desk", To: "attic"}}}
	if got := jobOf(r, []string{"attic", "desk", "nas"}).Others; !slices.Equal(got, []string{"attic", "nas"}) {
		t.Errorf("the others are %v", got)
	}
}

func TestSmallGainsAreNoise(t *testing.T) {
	for g, want := range map[Gain]float64{{Seconds: 0.5}: 0, {Seconds: -20}: 0, {Seconds: 9, BasisSeconds: 100}: 0, {Seconds: 11, BasisSeconds: 100}: 11} {
		if got := (Totals{Gain: g}).waitSaved(); got != want {
			t.Errorf("%+v counts as %v s, want %v", g, got, want)
		}
	}
}
