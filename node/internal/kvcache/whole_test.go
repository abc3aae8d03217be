package kvcache

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"

	"tandem/internal/need"
	"tandem/node/engine"
	"tandem/node/engine/enginetest"
)

// wholeModel has a part for every 512 tokens.
var wholeModel = enginetest.Options{Whole: engine.WholeStates{Bytes: 100, TokenBytes: 2 << 10}}

func TestWholeStatesOutliveTheEngine(t *testing.T) {
	for name, tiers := range map[string][2]int64{"RAM": {64 << 20, 0}, "disk": {16 << 20, 256 << 20}} {
		t.Run(name, func(t *testing.T) {
			h := newHybrid(t, wholeModel, tiers[0], tiers[1])
			prompt := slices.Concat(turn(1, 400), turn(2, 600))
			h.expect("cold", prompt, 1, 0)
			h.prefixes()
			h.reload()
			h.expect("same prompt", prompt, 3, 960)
			h.reload()
			h.expect("same system prompt", slices.Concat(prompt[:400], turn(3, 50)), 3, 384)
		})
	}
}

// A restored sequence has no rows to cut, but the tokens after it have.
func TestRestoredWholeStateIsNotCut(t *testing.T) {
	h := newHybrid(t, wholeModel, 64<<20, 0)
	prompt := turn(1, 1000)
	h.expect("cold", prompt, 1, 0)
	h.reload()
	h.expect("restored", prompt, 3, 960)
	h.expect("branch after the state", slices.Concat(prompt[:980], turn(2, 9)), 3, 980)
	h.expect("branch before it", slices.Concat(prompt[:900], turn(3, 9)), 3, 0)
}

func TestWholeStatesAreStoredOnlyAfterGrowth(t *testing.T) {
	h := newHybrid(t, wholeModel, 256<<20, 0)
	conversation, stored := turn(0, 2000), map[int]bool{}
	for i := range 20 {
		conversation, _ = h.begin(slices.Concat(conversation, turn(1+i, 40)), 10)()
		for pos := range h.checkpoints() {
			stored[pos] = true
		}
	}
	positions := slices.Sorted(maps.Keys(stored))
	for i := 1; i < len(positions); i++ {
		if positions[i] < positions[i-1]*9/8 {
			t.Errorf("states at %v", positions)
		}
	}
	h.reload()
	if _, cached := h.begin(conversation, 1)(); cached < len(conversation)*8/9-128 {
		t.Errorf("%d of %d tokens are cached, with states at %v", cached, len(conversation), positions)
	}
}

func TestWholeStateAboveTheLimitIsNotStored(t *testing.T) {
	h := newHybrid(t, wholeModel, 3<<20, 256<<20)
	prompt := slices.Concat(turn(1, 400), turn(2, 600))
	h.expect("cold", prompt, 1, 0)
	h.prefixes()
	h.reload()
	h.expect("only the system prompt fits", prompt, 1, 384)
}

func TestRandomConversationsWithWholeStates(t *testing.T) {
	need.Slow(t)
	for seed := range 6 {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			o := enginetest.Options{Context: 3000, KVPool: 3000 * (seed / 3), Unified: seed == 5, Recurrent: seed%2 == 1 && seed < 5}
			o.Whole = engine.WholeStates{Bytes: 8, TokenBytes: 16}
			o.FailImport = func(n int) error {
				if n%11 == 0 {
					return errors.New("injected")
				}
				return nil
			}
			newHybrid(t, o, 8<<20<<(seed%3), 0).converseAtRandom(seed)
		})
	}
}
