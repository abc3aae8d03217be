package quorum

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"tandem/cluster/member"
)

const (
	logEvery    = time.Minute // one line of a kind in this time
	logKindsMax = 256
)

// calm passes on one line of a kind a minute, with the number that it held back. Raft
// and its transport say the same several times a second while a peer is gone.
type calm struct {
	slog.Handler
	shared *calmShared
}

type calmShared struct {
	mu   sync.Mutex
	seen map[string]*calmKind
}

type calmKind struct {
	next time.Time
	held int
}

func newCalm(h slog.Handler) *slog.Logger {
	return slog.New(calm{Handler: h, shared: &calmShared{seen: map[string]*calmKind{}}})
}

// Handle passes a record on or counts it. Its kind is its level, its message and the
// peer that it is about.
func (c calm) Handle(ctx context.Context, r slog.Record) error {
	if r.Level < slog.LevelInfo {
		return c.Handler.Handle(ctx, r)
	}
	kind := r.Level.String() + r.Message
	r.Attrs(func(a slog.Attr) bool {
		if a.Key == "peer" || a.Key == "target" {
			kind += a.Value.String()
		}
		return true
	})
	held, pass := c.shared.pass(kind, time.Now())
	if !pass {
		return nil
	}
	if held > 0 {
		r = r.Clone()
		r.AddAttrs(slog.Int("held_back", held))
	}
	return c.Handler.Handle(ctx, r)
}

func (s *calmShared) pass(kind string, now time.Time) (held int, pass bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	k := s.seen[kind]
	if k == nil {
		if len(s.seen) >= logKindsMax {
			clear(s.seen)
		}
		k = &calmKind{}
		s.seen[kind] = k
	}
	if now.Before(k.next) {
		k.held++
		return 0, false
	}
	held, k.held, k.next = k.held, 0, now.Add(logEvery)
	return held, true
}

// WithAttrs and WithGroup keep the count.
func (c calm) WithAttrs(attrs []slog.Attr) slog.Handler {
	return calm{Handler: c.Handler.WithAttrs(attrs), shared: c.shared}
}

// WithGroup keeps the count.
func (c calm) WithGroup(name string) slog.Handler {
	return calm{Handler: c.Handler.WithGroup(name), shared: c.shared}
}

// raftSink takes raft's lines. Its steps are details here: what people should know,
// such as who leads, this package says itself.
type raftSink struct {
	logger  *slog.Logger
	outages *outages
}

// outageGrace is how long a peer may be unreachable before that is logged. A restart takes less,
// and Raft retries more often.
const outageGrace = 30 * time.Second

// outages tracks since when Raft has been failing to reach each peer.
type outages struct {
	mu     sync.Mutex
	byPeer map[string]outage
}

type outage struct{ first, last time.Time }

// isBrief records a line, and reports whether it is about a peer whose outage has only begun.
func (o *outages) isBrief(args []any, now time.Time) bool {
	if len(args) < 2 || args[0] != "peer" && args[0] != "target" {
		return false
	}
	peer := fmt.Sprint(args[1])
	o.mu.Lock()
	defer o.mu.Unlock()
	maps.DeleteFunc(o.byPeer, func(_ string, known outage) bool { return now.Sub(known.last) > outageGrace })
	current, known := o.byPeer[peer]
	if !known {
		current.first = now
	}
	current.last = now
	o.byPeer[peer] = current
	return now.Sub(current.first) < outageGrace
}

func raftLogger(logger *slog.Logger) hclog.Logger {
	l := hclog.NewInterceptLogger(&hclog.LoggerOptions{Name: "raft", Level: hclog.Off, Output: io.Discard})
	l.RegisterSink(raftSink{newCalm(logger.Handler()), &outages{byPeer: map[string]outage{}}})
	return l
}

var raftLevels = map[hclog.Level]slog.Level{hclog.Info: slog.LevelDebug, hclog.Warn: slog.LevelDebug, hclog.Error: slog.LevelInfo}

// raftOrdinary are errors that come with every node that joins or leaves. What is wrong
// with the disk is in Status.
var raftOrdinary = []string{"failed to get log", "failed to decode incoming command"}

// Accept is called for each line.
func (s raftSink) Accept(_ string, level hclog.Level, msg string, args ...any) {
	to, ok := raftLevels[level]
	if slices.Contains(raftOrdinary, msg) || slices.ContainsFunc(args, isAbsence) || level == hclog.Error && s.outages.isBrief(args, time.Now()) {
		to = slog.LevelDebug
	}
	if !ok || !s.logger.Enabled(context.Background(), to) {
		return
	}
	for i, a := range args {
		if f, ok := a.(hclog.Format); ok && len(f) > 0 {
			args[i] = fmt.Sprintf(f[0].(string), f[1:]...)
		}
	}
	s.logger.Log(context.Background(), to, "raft: "+msg, args...)
}

// errAbsent marks a failure to reach a node that gossip does not see either. A stopped
// voter may be away for weeks, and Raft's retries are then not worth logging.
var errAbsent = errors.New("the node is not running")

func isAbsence(arg any) bool {
	err, ok := arg.(error)
	return ok && errors.Is(err, errAbsent)
}

// absenceMarker adds errAbsent to the errors of Dial.
type absenceMarker struct {
	Streams
	members func() map[member.ID]member.Member
}

// Dial implements Streams.
func (a absenceMarker) Dial(ctx context.Context, to member.ID) (net.Conn, error) {
	conn, err := a.Streams.Dial(ctx, to)
	if err != nil && !here(a.members(), to) {
		err = fmt.Errorf("%w: %w", errAbsent, err)
	}
	return conn, err
}
