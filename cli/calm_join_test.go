package cli

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"tandem/internal/progress"
	"tandem/node"
)

// cancelOn ends a context once a text is written.
type cancelOn struct {
	text   string
	cancel context.CancelFunc
}

func (c cancelOn) Write(p []byte) (int, error) {
	if strings.Contains(string(p), c.text) {
		c.cancel()
	}
	return len(p), nil
}

func TestNoBannerFollowsAJoinCode(t *testing.T) {
	member, _ := startNode(t, nil)
	newcomer, _ := startNode(t, func(c *node.Config) {
		c.Name, c.Join, c.ShowJoinCode = "n2", []string{member.GossipAddr()}, func(string, string, time.Time) {}
	})
	newcomer.Until("it shows a code", func(node.Status) bool { return newcomer.AwaitsCode() })
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var lines strings.Builder
	s := newCalmScreenOn(progress.NewFixed(cancelOn{"waiting for the code", cancel}, 80), safeWriter{&lines}, 80, slog.LevelWarn)
	if err := s.followStart(ctx, newcomer.Node); ctx.Err() == nil || lines.Len() > 0 {
		t.Errorf("it returned %v, and printed %q", err, lines.String())
	}
}
