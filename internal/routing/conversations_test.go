package routing

import (
	"testing"

	"tandem/kvstore/block"
	"tandem/scheduler"
)

const turnBlock = 64

// promptOf has a system prompt of 20 blocks, and then some blocks of a session.
func promptOf(session byte, own int) (blocks []block.ID) {
	for i := range 20 + own {
		id := block.ID{1, byte(i)}
		if i >= 20 {
			id[2] = session
		}
		blocks = append(blocks, id)
	}
	return blocks
}

// talk places a turn on a, and returns its forecast and a function that ends it.
func talk(table *Table, blocks []block.ID, seconds float64, d scheduler.Decision) (scheduler.Conversation, func(seconds float64)) {
	turn := table.Turn("m", blocks, turnBlock, len(blocks)*turnBlock+1, at(seconds))
	r := a.Reserve(1, at(seconds))
	d.Node = a.Node
	table.Placed(r, Placement{Turn: turn.Decided(d)})
	return turn.Conversation, func(seconds float64) { table.Ended(r, at(seconds)) }
}

func TestConversationsAreRecognizedByTheirPrompts(t *testing.T) {
	table, now := NewTable(), 0.0
	changedTail := promptOf(1, 40)
	for i := 48; i < len(changedTail); i++ {
		changedTail[i][3] = 1
	}
	for _, c := range []struct {
		name   string
		pause  float64
		blocks []block.ID
		turns  int
		later  float64
	}{
		{"the first request of all", 0, promptOf(1, 10), 0, laterPerTurn},
		{"its next turn", 1, promptOf(1, 20), 1, laterPerTurn},
		{"the same turn again", 1, promptOf(1, 20), 1, laterPerTurn},
		{"another session with that system prompt", 1, promptOf(2, 10), 0, laterPerTurn},
		{"the first session again", 1, promptOf(1, 30), 2, laterTurnsMax},
		{"a turn that changes the end of the last prompt", 1, changedTail, 3, laterTurnsMax},
		{"a turn after a long pause", conversationExpiry.Seconds(), promptOf(2, 20), 0, laterPerTurn},
	} {
		now += c.pause
		v, end := talk(table, c.blocks, now, scheduler.Decision{})
		now++
		end(now)
		if v.Turns != c.turns || v.LaterTurns != c.later || !v.MayPrefetch {
			t.Errorf("%s: %+v", c.name, v)
		}
	}
}

func TestAPromptThatExtendsARunningOneIsASibling(t *testing.T) {
	table := NewTable()
	talk(table, promptOf(1, 0), 0, scheduler.Decision{})
	if v, _ := talk(table, promptOf(2, 1), 0.1, scheduler.Decision{}); v.Turns != 0 || v.Others != 1 {
		t.Errorf("%+v", v)
	}
}

func TestOnlyOverlappingConversationsAreNeighbours(t *testing.T) {
	table := NewTable()
	turn := func(session byte, own int, from, to float64) float64 {
		v, end := talk(table, promptOf(session, own), from, scheduler.Decision{})
		end(to)
		return v.Neighbours[a.Node]
	}
	turn(1, 10, 0, 8)
	turn(1, 20, 10, 18)
	if first, second := turn(2, 10, 18, 20), turn(2, 20, 20, 22); first != 0 || second != 0 {
		t.Errorf("a parent that waits for its subagent counts as %g and %g neighbours", first, second)
	}
	turn(1, 30, 22, 30)
	if got := turn(2, 30, 30, 32); got != 0.8 {
		t.Errorf("a session that has run for 24 of 30 s counts as %g", got)
	}
}

func TestAConversationStopsWaitingForDeclinedPrefetches(t *testing.T) {
	table := NewTable()
	for i := range prefetchesMax + 2 {
		waits := i != prefetchesMax // one turn may move by itself, and then the count begins again
		d := scheduler.Decision{}
		if waits {
			d.Prefetch = b.Node
		}
		v, end := talk(table, promptOf(1, 10+i), float64(i), d)
		end(float64(i))
		if v.MayPrefetch != waits {
			t.Errorf("turn %d: %+v", i, v)
		}
	}
}

func TestDocumentsThatWereReadOnceAreNoConversations(t *testing.T) {
	table := NewTable()
	for i := range 5 {
		v, end := talk(table, promptOf(byte(1+i), 10), float64(i), scheduler.Decision{})
		end(float64(i))
		if v.Others != 0 || v.LaterTurns != laterPerTurn/float64(1+i) {
			t.Errorf("document %d: %+v", i, v)
		}
	}
}

func TestAConversationIsKnownInAnotherKVFormat(t *testing.T) {
	table := NewTable()
	_, end := talk(table, promptOf(1, 10), 0, scheduler.Decision{})
	end(1)
	if turn := table.Turn("m", promptOf(2, 20), turnBlock, 40*turnBlock+1, at(2), promptOf(1, 20)); turn.Conversation.Turns != 1 {
		t.Errorf("%+v", turn.Conversation)
	}
}

func TestConversationsAreBounded(t *testing.T) {
	table := NewTable()
	for i := range 2 * conversationsMax {
		talk(table, promptOf(1, 10), float64(i), scheduler.Decision{})
	}
	if len(table.conversations) != conversationsMax {
		t.Errorf("%d are remembered", len(table.conversations))
	}
}
