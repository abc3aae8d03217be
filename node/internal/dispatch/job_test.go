package dispatch

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"tandem/cluster/member"
	"tandem/scheduler"
)

var errNodeLost, errNoNode = errors.New("node lost"), errors.New("no node")

// testJob runs parts on nodes that take so long for one. Each result is its part's first input.
func testJob(parts int, pace map[member.ID]time.Duration, fails func(member.ID, part) error) (*job[int], *atomic.Int32) {
	held := new(atomic.Int32)
	return &job[int]{parts: cut(slices.Repeat([]int{partTokens}, parts), true),
		place: func(r scheduler.Request) (member.ID, func(), error) {
			for _, id := range []member.ID{"a", "b", "c"} {
				if pace[id] > 0 && !slices.Contains(r.Exclude, id) {
					held.Add(1)
					return id, func() { held.Add(-1) }, nil
				}
			}
			return "", nil, errNoNode
		},
		compute: func(ctx context.Context, id member.ID, p part) (int, time.Duration, error) {
			select {
			case <-time.After(pace[id]):
				return p.from, 0, fails(id, p)
			case <-ctx.Done():
				return 0, 0, ctx.Err()
			}
		},
		blame: func(id member.ID, err error) []member.ID {
			if err == errNodeLost {
				return []member.ID{id}
			}
			return nil
		}}, held
}

func TestJobActsLikeOneNode(t *testing.T) {
	for seed := range uint64(300) {
		synctest.Test(t, func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			parts, pace := 1+random.IntN(20), map[member.ID]time.Duration{}
			for _, id := range []member.ID{"a", "b", "c"} {
				pace[id] = time.Duration(1+random.IntN(3000)) * time.Millisecond
			}
			bad, lostFrom := []int{random.IntN(60), random.IntN(60)}, map[member.ID]int{"a": random.IntN(30), "b": random.IntN(30), "c": parts}
			j, held := testJob(parts, pace, func(id member.ID, p part) error {
				if p.from >= lostFrom[id] {
					return errNodeLost
				} else if slices.Contains(bad, p.from) {
					return fmt.Errorf("input %d", p.from)
				}
				return nil
			})
			results, err := j.run(t.Context())
			if first := slices.Min(bad); first < parts {
				if fmt.Sprint(err) != fmt.Sprint("input ", first) {
					t.Errorf("seed %d: %v, want the error of input %d", seed, err, first)
				}
			} else if err != nil || len(results) != parts || !slices.IsSorted(results) || len(slices.Compact(results)) != parts {
				t.Errorf("seed %d: %v, %v", seed, results, err)
			}
			if held.Load() != 0 {
				t.Errorf("seed %d: %d reservations remain", seed, held.Load())
			}
		})
	}
}

func TestJobEnds(t *testing.T) {
	const s = time.Second
	for name, c := range map[string]struct {
		pace          map[member.ID]time.Duration
		fails, want   error
		limit, wanted time.Duration
	}{
		"three replicas":  {map[member.ID]time.Duration{"a": s, "b": s, "c": s}, nil, nil, time.Hour, 4 * s},
		"a very slow one": {map[member.ID]time.Duration{"a": 500 * s, "b": s}, nil, nil, time.Hour, 12 * s},
		"all are lost":    {map[member.ID]time.Duration{"a": s, "b": 2 * s}, errNodeLost, errNodeLost, time.Hour, 2 * s},
		"cancelled":       {map[member.ID]time.Duration{"a": 9 * s, "b": 9 * s}, nil, context.DeadlineExceeded, s, s},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), c.limit)
			defer cancel()
			j, held := testJob(12, c.pace, func(member.ID, part) error { return c.fails })
			start := time.Now()
			if _, err := j.run(ctx); err != c.want || time.Since(start) != c.wanted || held.Load() != 0 {
				t.Errorf("%s: %v after %v, with %d reservations", name, err, time.Since(start), held.Load())
			}
		})
	}
}
