package routing

import (
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/kvstore/block"
	"tandem/scheduler"
)

// No API names a conversation, so this file recognizes one by its prompts: each turn's extends the last.
const (
	// conversationsMax bounds those that are remembered. The one that was idle for longest goes.
	conversationsMax = 256
	// conversationExpiry is the pause after which a conversation counts as ended.
	conversationExpiry = 30 * time.Minute
	// tailTokens at the end of a prompt may be missing from the next one, such as a template's opening
	// of the response.
	tailTokens = 256

	// A conversation that has gone on tends to go on: each turn so far promises laterPerTurn more, up to
	// laterTurnsMax.
	laterPerTurn, laterTurnsMax = 6, 12
	// liveWindow is how long after its latest request another conversation counts as live.
	liveWindow = 20 * time.Second
	// prefetchesMax is how many turns may wait for a prefetch. A node can decline every one.
	prefetchesMax = 6
)

// conversation is the state after its latest placement.
type conversation struct {
	model string
	// end is the last full block of the prompt, and stem the last one before its tail.
	end, stem anchor

	turns               int
	firstTokens, tokens int // of the first and the latest turn
	node                member.ID
	neighbours          map[member.ID]float64
	prefetches          int // turns in a row that have asked for one

	request Reservation
	running bool
	began   time.Time
	busy    time.Duration // with requests that have ended
}

func (c *conversation) laterTurns() float64 {
	return min(laterPerTurn*float64(c.turns-1), laterTurnsMax)
}

// duty is the share of the time in which it has had a request running.
func (c *conversation) duty(now time.Time) float64 {
	busy := c.busy
	if c.running {
		busy += now.Sub(c.request.At)
	}
	return busy.Seconds() / max(now.Sub(c.began), time.Second).Seconds()
}

func (c *conversation) activeSince(t time.Time) bool { return c.running || c.request.At.After(t) }

// anchor is a block of a prompt. Its id covers all blocks before it.
type anchor struct {
	blocks int // up to and including it; 0: there is none
	id     block.ID
}

func anchorAt(blocks []block.ID, count int) anchor {
	if count <= 0 {
		return anchor{}
	}
	return anchor{count, blocks[count-1]}
}

// matches is the length of the anchored prefix if a prompt begins with it, and else 0.
func (a anchor) matches(blocks []block.ID) int {
	if a.blocks == 0 || a.blocks > len(blocks) || blocks[a.blocks-1] != a.id {
		return 0
	}
	return a.blocks
}

// Turn is a request's place in its conversation. The zero value belongs to none.
type Turn struct {
	// Conversation is for scheduler.Request.
	Conversation scheduler.Conversation

	previous *conversation // nil: it begins one
	next     conversation
}

// Turn finds the conversation that a prompt continues. It changes nothing until Placed gets the result.
// otherFormats are the prompt's blocks in further KV formats, in which an earlier turn may be known.
func (t *Table) Turn(model string, blocks []block.ID, blockTokens, tokens int, now time.Time, otherFormats ...[]block.ID) Turn {
	if blockTokens <= 0 || tokens < blockTokens || len(blocks) == 0 {
		return Turn{}
	}
	var others []*conversation
	for _, c := range t.conversations {
		if now.Sub(c.request.At) <= conversationExpiry {
			others = append(others, c)
		}
	}
	turn := Turn{next: conversation{model: model, turns: 1, firstTokens: tokens, tokens: tokens, began: now}}
	next := &turn.next
	if i := continued(others, model, append(slices.Clip(otherFormats), blocks)); i >= 0 {
		turn.previous = others[i]
		others = slices.Delete(others, i, i+1)
		*next = *turn.previous
		if tokens >= next.tokens+blockTokens { // else it is the same turn again, or another question about one document
			next.turns++
			next.tokens = tokens
		}
	}
	full := min(len(blocks), tokens/blockTokens)
	next.end = anchorAt(blocks, full)
	next.stem = anchorAt(blocks, full-tailTokens/blockTokens)
	turn.Conversation = next.forecast(others, now)
	return turn
}

// continued is the index of the conversation whose prompt the blocks extend furthest, or -1. One that is
// running has no next turn yet, so a prompt that matches it is a sibling's.
func continued(all []*conversation, model string, formats [][]block.ID) int {
	found, longest := -1, 1
	for i, c := range all {
		for _, blocks := range formats {
			if n := max(c.end.matches(blocks), c.stem.matches(blocks)); n >= longest && c.model == model && !c.running {
				found, longest = i, n
			}
		}
	}
	return found
}

// forecast describes a conversation whose next turn is about to be placed.
func (c *conversation) forecast(others []*conversation, now time.Time) scheduler.Conversation {
	v := scheduler.Conversation{Turns: c.turns - 1, Neighbours: map[member.ID]float64{}, MayPrefetch: c.prefetches < prefetchesMax}
	lastTurn := now
	if v.Turns == 0 { // it is expected to be like the model's others, among which counts one that has just gone on
		count, sum := 1.0, float64(laterPerTurn)
		for _, other := range others {
			if other.model == c.model {
				count++
				sum += other.laterTurns()
			}
		}
		v.LaterTurns = sum / count
	} else {
		lastTurn = c.request.At
		v.LaterTurns = c.laterTurns()
		v.TurnTokens = max(1, (c.tokens-c.firstTokens)/v.Turns)
		v.Node = c.node
	}

	// Only a conversation that has overlapped with this one is a neighbour. One that has ended, or waits
	// for this one as for a subagent, must not drive it off its node.
	for _, other := range others {
		goesOn := other.running || other.turns > 1 // unlike a document that was read once
		if goesOn && (other.activeSince(lastTurn) || other.activeSince(now.Add(-liveWindow))) {
			v.Others++
		}
		if other.turns > 1 && other.activeSince(lastTurn) {
			v.Neighbours[other.node] += other.duty(now)
		}
	}
	if v.Turns > 0 { // its own samples include the requests of other entry nodes
		for node, sampled := range c.neighbours {
			v.Neighbours[node] = max(v.Neighbours[node], sampled)
		}
	}
	return v
}

// Decided returns the turn with the scheduler's decision, for Placement.Turn.
func (turn Turn) Decided(d scheduler.Decision) Turn {
	next := &turn.next
	next.prefetches++
	if d.Prefetch == "" {
		next.prefetches = 0
	}
	next.node = d.Node
	next.neighbours = d.Neighbours
	return turn
}

// beginTurn makes a placed turn the latest of its conversation, which moves to the end of the list.
func (t *Table) beginTurn(turn Turn, r Reservation) {
	if turn.next.turns == 0 {
		return
	}
	t.conversations = slices.DeleteFunc(t.conversations, func(c *conversation) bool { return c == turn.previous })
	if len(t.conversations) >= conversationsMax {
		t.conversations = slices.Delete(t.conversations, 0, 1)
	}
	next := turn.next
	next.request = r
	next.running = true
	t.conversations = append(t.conversations, &next)
}

func (t *Table) endTurn(r Reservation, now time.Time) {
	for _, c := range slices.Backward(t.conversations) {
		if c.request.Ticket == r.Ticket && c.request.At.Equal(r.At) && c.running {
			c.running = false
			c.busy += now.Sub(r.At)
			return
		}
	}
}
