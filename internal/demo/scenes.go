package demo

import (
	"context"
	"fmt"

	"tandem/internal/story"
	"tandem/internal/trial"
)

// expect returns the error of a scene whose story tells something else.
func (r Reply) expect(happened bool, format string, args ...any) error {
	if happened {
		return nil
	}
	return fmt.Errorf("expected %s, but the trace says: %s (%s)", fmt.Sprintf(format, args...), r.Story.Summary, r.Header.Get("X-Tandem-Reason"))
}

// RemotePrefill has the prefiller read a new prompt for the decoder.
func RemotePrefill(ctx context.Context, decoder, prefiller *Node, request object) (Reply, error) {
	if err := decoder.set(ctx, "disagg", "always"); err != nil {
		return Reply{}, err
	}
	if err := SetRoles(ctx, decoder, prefiller); err != nil {
		return Reply{}, err
	}
	r, err := decoder.Chat(ctx, request)
	if err != nil {
		return r, err
	}
	s := r.Story
	return r, r.expect(s.Reading == story.ReadRemote && s.Reader == prefiller.Name && s.Writer == decoder.Name,
		"%s to read the prompt for %s", prefiller.Name, decoder.Name)
}

// FollowUp sends a prompt that extends the decoder's last one by too little to ask another node.
func FollowUp(ctx context.Context, decoder *Node, request object) (Reply, error) {
	r, err := decoder.Chat(ctx, request)
	if err != nil {
		return r, err
	}
	s := r.Story
	return r, r.expect(s.Reading == story.ReadCached && s.Find(story.Receiving) == nil && s.Writer == decoder.Name,
		"%s to answer from its own cache", decoder.Name)
}

// SharedPrefill has both nodes read a new prompt. It orders that, because by cost a fast machine
// never shares a prompt of the built-in model.
func SharedPrefill(ctx context.Context, decoder, helper *Node, request object) (Reply, error) {
	if err := decoder.set(ctx, "disagg", "auto"); err != nil {
		return Reply{}, err
	}
	if err := SetRoles(ctx, decoder, helper); err != nil {
		return Reply{}, err
	}
	if err := helper.learnSpeed(ctx, Model); err != nil {
		return Reply{}, err
	}
	if err := decoder.awaitSource(ctx, trial.Shared, helper, 0); err != nil {
		return Reply{}, err
	}
	r, err := decoder.chat(ctx, "/admin/bench/shared?helper="+helper.id, request, nil)
	if err != nil {
		return r, err
	}
	s := r.Story
	return r, r.expect(s.Reading == story.ReadShared && s.Reader == helper.Name && s.Writer == decoder.Name,
		"%s and %s to share the reading", decoder.Name, helper.Name)
}

// Restart restarts the decoder, and sends it through entry a prompt that it has cached before. No
// flag forces a restore, but an engine always accepts its first one.
func Restart(ctx context.Context, decoder, entry *Node, request object, promptTokens int) (Reply, error) {
	err := decoder.awaitStatus(ctx, "its blocks are on disk", func(s status) bool {
		return s.KV.Disk.Blocks >= max(s.KV.RAM.Blocks, (promptTokens-1)/BlockTokens)
	})
	if err != nil {
		return Reply{}, err
	}
	if err := decoder.stop(ctx); err != nil {
		return Reply{}, err
	}
	if err := decoder.Start(ctx, entry, "--role=decode"); err != nil {
		return Reply{}, err
	}
	if err := SetRoles(ctx, decoder, entry); err != nil {
		return Reply{}, err
	}
	r, err := entry.Chat(ctx, request)
	if err != nil {
		return r, err
	}
	cache := r.Story.Find(story.Cache)
	return r, r.expect(cache != nil && cache.Source == story.Disk && cache.Machine == decoder.Name,
		"%s to find the prompt on its disk", decoder.Name)
}

// Failover kills the decoder after the first words. Backpressure keeps the rest of a LongRequest from
// arriving first, however late the signal is.
func Failover(ctx context.Context, decoder, entry *Node, request object) (Reply, error) {
	if err := SetRoles(ctx, decoder, entry); err != nil {
		return Reply{}, err
	}
	r, err := entry.chat(ctx, chatPath, request, decoder.Kill)
	if err != nil {
		return r, err
	}
	lost := r.Story.Find(story.Interrupted)
	complete := r.Usage.Completion == request["max_tokens"]
	return r, r.expect(lost != nil && lost.Machine == decoder.Name && r.Story.Writer == entry.Name && complete,
		"%s to finish the answer of %s", entry.Name, decoder.Name)
}
