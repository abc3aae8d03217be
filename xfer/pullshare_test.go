package xfer

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"tandem/kvstore/block"
)

// failing is a holder some of whose blocks cannot be had.
type failing struct {
	*testHolder
	after int // the first block that is not given
	err   error
}

func (f failing) Take(ctx context.Context, until time.Time, id block.ID) (HeldBlock, error) {
	if slices.Index(testIDs(f.after), id) < 0 {
		return nil, f.err
	}
	return f.testHolder.Take(ctx, until, id)
}

// frozen gives a block only when its puller has gone.
type frozen struct{ *testHolder }

func (f frozen) Take(ctx context.Context, _ time.Time, _ block.ID) (HeldBlock, error) {
	<-ctx.Done()
	return nil, context.Cause(ctx)
}

// wrong gives another block than the one that is asked for.
type wrong struct{ *testHolder }

func (w wrong) Take(ctx context.Context, until time.Time, id block.ID) (HeldBlock, error) {
	if id == testID(2) {
		return w.testHolder.Take(ctx, until, testID(3))
	}
	return w.testHolder.Take(ctx, until, testID(2))
}

// TestPullFromSeveral: what one holder does not give, or not in time, comes from the other,
// each block is taken once, and nothing stays behind anywhere.
func TestPullFromSeveral(t *testing.T) { overBulk(t, pullFromSeveral) }

func pullFromSeveral(t *testing.T, over Transport) {
	const blocks = 60
	for name, test := range map[string]struct {
		second  func(h *testHolder) Holder
		holds   int // that are asked of it
		outcome Outcome
		gives   [2]int // least and most of the second one
	}{
		"both":                 {func(h *testHolder) Holder { return h }, blocks, PullComplete, [2]int{1, blocks - 1}},
		"one has the first 5":  {func(h *testHolder) Holder { return h }, 5, PullComplete, [2]int{0, 5}},
		"one has less than so": {func(h *testHolder) Holder { return failing{h, 3, errors.New("evicted")} }, blocks, PullMissing, [2]int{0, 3}},
		"one is full":          {func(h *testHolder) Holder { return failing{h, 0, &PullError{Outcome: PullBusy}} }, blocks, PullBusy, [2]int{0, 0}},
		"one is damaged":       {func(h *testHolder) Holder { return wrong{h} }, blocks, PullDamaged, [2]int{0, 0}},
		"one is frozen":        {func(h *testHolder) Holder { return frozen{h} }, blocks, PullLate, [2]int{0, 0}},
	} {
		runVirtual(t, name, func(t *testing.T) {
			first, second, sink := newTestHolder(blocks), newTestHolder(blocks), &testSink{room: 2 * blocks}
			pull := pulling(t, over, first, test.second(second))(BulkLanes(over), sink, testIDs(blocks), 0)
			pull.From[1].Blocks = test.holds
			got, err := pull.Run(t.Context())
			if err != nil || !slices.Equal(sink.took, testIDs(blocks)) {
				t.Errorf("%d blocks, %v", got.Blocks, err)
			}
			given := got.From[1]
			if given.Blocks < test.gives[0] || given.Blocks > test.gives[1] || got.From[0].Blocks+given.Blocks != blocks {
				t.Errorf("%d came from the first and %d from the second", got.From[0].Blocks, given.Blocks)
			}
			said := failureOf(given.Err)
			if test.outcome == PullComplete && said == PullLate {
				said = PullComplete // on a busy machine the other one may give its last blocks
			}
			if said != test.outcome && (said != PullComplete || given.Asked > 0) {
				t.Errorf("the second ended with %v, want %v", given.Err, test.outcome)
			}
			if got.Took > pullStall {
				t.Errorf("it took %v", got.Took)
			}
			atRest(t, first, sink)
			atRest(t, second, sink)
		})
	}
}

// TestLateHolder: once all blocks came, a holder that is cut off was late only if another
// one gave what it was asked for.
func TestLateHolder(t *testing.T) {
	for want, others := range map[Outcome]int{PullComplete: 0, PullLate: 1} {
		var own, other Given
		c := &collector{cancel: func(error) {}, blocks: []wanted{{came: true, by: &own}, {came: true, by: &own}}, result: Pulled{Blocks: 2}}
		for i := range others {
			c.blocks[i].by = &other
		}
		if c.answered(&own, []int{0, 1}, time.Millisecond, errPulled) || failureOf(own.Err) != want {
			t.Errorf("%d of 2 blocks came from another holder: %v, want %v", others, own.Err, want)
		}
	}
}

func failureOf(e *PullError) Outcome {
	if e == nil {
		return PullComplete
	}
	return e.Outcome
}

// TestPullGoesOnAfterACut: a connection that is lost in the middle is made anew, and only
// the rest is asked for.
func TestPullGoesOnAfterACut(t *testing.T) { overBulk(t, pullAfterCut) }

func pullAfterCut(t *testing.T, over Transport) {
	h, sink := newTestHolder(9), &testSink{room: 60, fresh: make(chan struct{}, 60)}
	give, asked := servePull(h, nil, func(int, int64) {}, pullLease), make(chan *Stream, 9)
	pull := pullingOf(t, over, nil, func(ctx context.Context, s *Stream) error {
		asked <- s
		return give(ctx, s)
	})(1, sink, testIDs(30), 10*time.Second)
	go func() {
		for range 9 {
			<-sink.fresh
		}
		s := <-asked
		s.conn.fail(s.conn.lostBecause("the test cut it", nil), nil)
		h.make(21)
	}()
	got, err := pull.Run(t.Context())
	if err != nil || !slices.Equal(sink.took, testIDs(30)) || got.From[0].Asked != 30 {
		t.Errorf("%+v, %v", got, err)
	}
	if len(asked) != 1 {
		t.Errorf("it was asked %d times more", len(asked))
	}
	atRest(t, h, sink)
}

// TestPullFailure: what ends a pull has a name, whichever layer says it.
func TestPullFailure(t *testing.T) {
	for want, err := range map[Outcome]error{
		PullVersion:  &RefusedError{Code: CodeVersion, Text: "update"},
		PullRefused:  &RemoteError{Code: CodeNoService},
		PullBusy:     &RemoteError{Code: CodeBusy},
		PullMismatch: &PullError{Outcome: PullMismatch},
		PullLost:     errors.New("unplugged"),
	} {
		if got := PullFailure(err); got.Outcome != want || !errors.Is(got, err) {
			t.Errorf("%v became %v, want %v", err, got, want)
		}
	}
}

// TestPullOfAnotherVersion: a program that asks in a way of its own is told so.
func TestPullOfAnotherVersion(t *testing.T) {
	h := newTestHolder(3)
	var book addressBook
	a := startLink(t, 1, &book, nil)
	startLink(t, 2, &book, func(c *Config) { c.Handlers = map[string]Handler{ServicePull: ServePull(h, nil, func(int, int64) {})} })
	s, err := a.OpenBulk(t.Context(), nodeID(2), ServicePull, TCP, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	request := encodePull(PullBytes, 0, testIDs(3))
	request[0] = pullVersion + 1
	if err := WriteMessage(s, request); err != nil {
		t.Fatal(err)
	}
	if _, _, _, err := readPulled(s); outcome(err) != PullVersion {
		t.Errorf("%v", err)
	}
}
