package usage

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"tandem/cluster/member"
	"tandem/internal/presence"
	"tandem/node/internal/rpc"
	"tandem/xfer"
)

const (
	serviceKeys    = "key-usage"    // a node's usage of each API key, by fingerprint
	serviceHistory = "history"      // its history since a time, summed by node, model and key
	serviceCopy    = "history-copy" // keeps the history of a peer that is about to sleep or stop

	askTimeout      = 3 * time.Second
	handOverTimeout = 2 * time.Second
	copiesDir       = "peers"
	copiesMax       = 32
)

// Services are the calls with which peers sum the usage of the cluster.
func (s *Store) Services() map[string]xfer.Handler {
	return map[string]xfer.Handler{serviceKeys: s.serveKeys, serviceHistory: s.serveHistory, serviceCopy: s.serveCopy, serviceHabits: s.serveHabits, serviceJobs: s.serveJobs}
}

// reply is what one peer answered.
type reply[T any] struct {
	member.Member
	value T
	err   error
}

var errAway = errors.New("the node is away")

// isOlder reports whether a call failed because the peer lacks the service.
func isOlder(err error) bool {
	remote, ok := errors.AsType[*xfer.RemoteError](err)
	return ok && remote.Code == xfer.CodeNoService
}

// askPeers calls all peers at once. It wakes none.
func askPeers[T any](ctx context.Context, s *Store, ask func(context.Context, member.ID, *T) error) (replies []*reply[T]) {
	if !s.mesh.IsOpen() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	var all sync.WaitGroup
	for _, m := range s.mesh.Members() {
		if m.ID == member.ID(s.env.ID) || s.fleet.Catalog.Forgotten(m.ID) {
			continue
		}
		r := &reply[T]{Member: m, err: errAway}
		replies = append(replies, r)
		if presence.Of(m.State).Responds {
			all.Go(func() { r.err = ask(ctx, m.ID, &r.value) })
		}
	}
	all.Wait()
	return replies
}

func (s *Store) serveHistory(ctx context.Context, stream *xfer.Stream) error {
	if err := stream.SetDeadline(time.Now().Add(askTimeout)); err != nil {
		return err
	}
	var length time.Duration // and not a time, since clocks differ
	if err := rpc.ReadJSON(stream, 64, &length); err != nil {
		return err
	}
	s.settleForReport(ctx)
	return rpc.WriteJSON(stream, s.history(sumSince(s.Rows(), time.Now().Add(-length))))
}

// HandOver gives the peers a copy of this node's history, so that their totals stay whole while it
// sleeps or is stopped. Reports name a node whose copy is missing, so a failure needs no handling.
func (s *Store) HandOver(ctx context.Context) {
	s.awaitPreloads(ctx)
	s.settle(ctx)
	ctx, cancel := context.WithTimeout(ctx, handOverTimeout)
	defer cancel()
	var sharing sync.WaitGroup
	defer sharing.Wait()
	sharing.Go(func() { s.shareHabits(ctx) })
	h := s.history(s.Rows())
	askPeers(ctx, s, func(ctx context.Context, peer member.ID, stored *bool) error {
		return rpc.Call(ctx, s.mesh.Link, peer, serviceCopy, h, stored, 64)
	})
}

func (s *Store) serveCopy(_ context.Context, stream *xfer.Stream) error {
	if err := stream.SetDeadline(time.Now().Add(askTimeout)); err != nil {
		return err
	}
	data, err := xfer.ReadMessage(stream, historyBytesMax)
	if err != nil {
		return err
	}
	h, err := decodeHistory(data)
	if err != nil {
		return err
	}
	h.Written = time.Now()
	if err := s.storeCopy(stream.Peer(), h); err != nil {
		return err
	}
	return rpc.WriteJSON(stream, true)
}

// storeCopy deletes the oldest copies beyond copiesMax.
func (s *Store) storeCopy(peer member.ID, h history) error {
	s.files.Lock()
	defer s.files.Unlock()
	dir := filepath.Join(s.dir, copiesDir)
	if err := writeJSON(filepath.Join(dir, string(peer)+".json"), h); err != nil {
		return err
	}
	entries, err := os.ReadDir(dir)
	var files []fs.FileInfo
	for _, entry := range entries {
		if info, err := entry.Info(); err == nil && isCopy(entry) {
			files = append(files, info)
		}
	}
	slices.SortFunc(files, func(a, b fs.FileInfo) int { return b.ModTime().Compare(a.ModTime()) })
	for _, old := range files[min(len(files), copiesMax):] {
		err = errors.Join(err, os.Remove(filepath.Join(dir, old.Name())))
	}
	return err
}

// isCopy reports whether storeCopy has made a file: its name is a node's id.
func isCopy(entry fs.DirEntry) bool {
	id, isJSON := strings.CutSuffix(entry.Name(), ".json")
	_, err := member.ParseID(id)
	return isJSON && err == nil && entry.Type().IsRegular()
}

// gather returns the histories of all nodes for a period, and notes on what they lack. A node that
// does not answer is represented by its last copy, even if it is no longer a member.
func (s *Store) gather(ctx context.Context, length time.Duration) (histories map[member.ID]history, notes []string) {
	s.settleForReport(ctx)
	since := time.Now().Add(-length)
	replies := askPeers(ctx, s, func(ctx context.Context, peer member.ID, h *history) error {
		return rpc.Call(ctx, s.mesh.Link, peer, serviceHistory, length, h, historyBytesMax)
	})
	histories = map[member.ID]history{member.ID(s.env.ID): s.history(sumSince(s.Rows(), since))}
	for _, r := range replies {
		if r.err == nil {
			histories[r.ID] = r.value
		}
	}
	copies, _ := os.ReadDir(filepath.Join(s.dir, copiesDir)) // there may be none
	for _, file := range copies {
		id := strings.TrimSuffix(file.Name(), ".json")
		if _, answered := histories[member.ID(id)]; answered || !isCopy(file) {
			continue
		}
		if h, err := readHistory(filepath.Join(s.dir, copiesDir, file.Name())); err == nil {
			h.Rows = sumSince(h.Rows, since)
			histories[member.ID(id)] = h
		}
	}
	for _, r := range replies {
		if note := gapNote(r, histories[r.ID].Written, since); note != "" {
			notes = append(notes, note)
		}
	}
	for _, n := range s.fleet.Catalog.Absent() { // those that left before this node started are no members
		asked := slices.ContainsFunc(replies, func(r *reply[history]) bool { return r.ID == n.ID })
		if !asked && s.env.Started.After(since) && !histories[n.ID].Written.After(n.Started) {
			notes = append(notes, fmt.Sprintf("%s does not respond: requests that clients sent to it may be missing.", n.Name))
		}
	}
	return histories, notes
}

// gapNote says what is missing of a peer's history; "" if nothing is. copied is zero without a copy.
func gapNote(r *reply[history], copied, since time.Time) string {
	const leaveTime = time.Minute // from handing over to being seen as away
	away := errors.Is(r.err, errAway)
	state := "does not respond"
	if r.State == member.Sleeping {
		state = "is asleep"
	}
	switch {
	case r.err == nil && !r.value.HasGains && len(r.value.Rows) > 0:
		return fmt.Sprintf("%s runs version %s: the gains lack the requests that clients sent to it. Upgrade it.", r.Name, r.Version)
	case r.err == nil, away && r.Since.Before(since), away && r.Since.Sub(copied) < leaveTime:
		return ""
	case isOlder(r.err):
		return fmt.Sprintf("%s runs version %s, which keeps no history: requests that clients sent to it, and the time that it saved, are not counted. Upgrade it.", r.Name, r.Version)
	case copied.After(since):
		return fmt.Sprintf("%s %s: the latest requests that clients sent to it may be missing.", r.Name, state)
	}
	return fmt.Sprintf("%s %s: requests that clients sent to it are not counted.", r.Name, state)
}
