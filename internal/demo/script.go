package demo

import (
	"context"
	"fmt"
	"slices"

	"tandem/internal/story"
	"tandem/internal/trial"
	"tandem/internal/units"
)

const (
	documentSentences = 120
	answerTokens      = 24
	// kvTokenBytes is the KV of one token of the built-in model.
	kvTokenBytes = 2048
)

// scene is one thing to show. play returns what the nodes have reported of it.
type scene struct {
	title    string
	arranged string
	play     func(*show, context.Context) (string, error)
}

var script = []scene{
	{"Three machines join and elect a planner",
		"attic and laptop get the cluster's secret and --join desk. Each later scene needs two machines; the third is told to take no requests (drained).",
		(*show).join},
	{"One machine reads the prompt for another (remote prefill)",
		"attic has the role prefill (it reads prompts), and desk the role decode (it writes answers). The setting \"disagg always\" sends every long prompt to attic.",
		(*show).remotePrefill},
	{"A short follow-up stays local",
		"Nothing has changed. The same chat goes on.",
		(*show).followUp},
	{"Two machines read one prompt together (shared prefill)",
		"The demo orders it. Unasked, machines share only when that is clearly faster.",
		(*show).sharedPrefill},
	{"What was read survives a restart (the KV cache on disk)",
		"attic is restarted, swaps roles with desk, and gets the prompt that it read in scene 2.",
		(*show).restart},
	{"On a slow link, a machine reads the prompt itself",
		"laptop's link is throttled to " + units.LinkRate(slowRate) + ". It has the role decode, and desk prefill. With \"disagg auto\", the default, the cluster chooses who reads.",
		(*show).slowLink},
	{"An answer survives a crash",
		"attic has the role decode, and desk prefill, so desk writes only if no other machine can. attic is killed while it writes.",
		(*show).failover},
}

var firstDocument = Document("Minutes", documentSentences)

func summary(r Reply, err error) (string, error) { return r.Story.Summary, err }

func (s *show) join(ctx context.Context) (string, error) {
	for _, n := range []*Node{s.attic, s.laptop} {
		if err := n.Start(ctx, s.desk); err != nil {
			return "", err
		}
	}
	var seen string
	err := awaitAll(ctx, s.nodes(), "it sees all machines and a leader", func(view status) bool {
		leader := view.member(view.Cluster.Leader).Name
		seen = fmt.Sprintf("%d machines found each other by gossip. Raft elected %s, which runs the planner.", len(view.Cluster.Members), leader)
		missing := slices.ContainsFunc(s.nodes(), func(n *Node) bool { return !view.member(n.id).ready() })
		return view.Cluster.Quorum && leader != "" && !missing
	})
	return seen, err
}

// drainOnly drains one node, or none if that is nil, and waits until all nodes know.
func (s *show) drainOnly(ctx context.Context, drained *Node) error {
	for _, n := range s.nodes() {
		if err := n.post(ctx, "/admin/cluster/drain", object{"on": n == drained}); err != nil {
			return err
		}
	}
	return awaitAll(ctx, s.nodes(), "it knows which machines take requests", func(view status) bool {
		return !slices.ContainsFunc(s.nodes(), func(n *Node) bool { return view.member(n.id).ready() == (n == drained) })
	})
}

func (s *show) remotePrefill(ctx context.Context) (string, error) {
	err := s.drainOnly(ctx, s.laptop)
	if err != nil {
		return "", err
	}
	s.first, err = RemotePrefill(ctx, s.desk, s.attic, Request(answerTokens, firstDocument))
	return summary(s.first, err)
}

func (s *show) followUp(ctx context.Context) (string, error) {
	return summary(FollowUp(ctx, s.desk, Request(answerTokens, firstDocument, s.first.Text, "Who are you?")))
}

func (s *show) sharedPrefill(ctx context.Context) (string, error) {
	r, err := SharedPrefill(ctx, s.desk, s.attic, Request(answerTokens, Document("Contract", documentSentences)))
	text := r.Story.Summary
	for _, step := range r.Story.Steps {
		if step.Kind == story.Reading && step.Machine == s.attic.Name {
			text += fmt.Sprintf(" %s's part was %s.", step.Machine, step.Text)
		}
	}
	return text, err
}

func (s *show) restart(ctx context.Context) (string, error) {
	return summary(Restart(ctx, s.attic, s.desk, Request(answerTokens, firstDocument), s.first.Usage.Prompt))
}

func (s *show) slowLink(ctx context.Context) (string, error) {
	if err := s.drainOnly(ctx, s.attic); err != nil {
		return "", err
	}
	if err := SetRoles(ctx, s.laptop, s.desk); err != nil {
		return "", err
	}
	// Until the measurement reaches the scheduler, that takes the link for as fast as the others.
	const wireSeconds = float64(rehearsalTokens*kvTokenBytes) / slowRate
	if err := s.laptop.awaitSource(ctx, trial.Remote, s.desk, wireSeconds/2); err != nil {
		return "", err
	}
	r, err := s.desk.Chat(ctx, Request(answerTokens, Document("Letter", documentSentences)))
	if err != nil {
		return "", err
	}
	fellBack := r.Story.Reading == story.ReadLocal && r.Story.Cause == story.CauseLink && r.Story.Writer == s.laptop.Name
	return summary(r, r.expect(fellBack, "laptop to read the prompt itself because of its link"))
}

func (s *show) failover(ctx context.Context) (string, error) {
	if err := s.drainOnly(ctx, s.laptop); err != nil {
		return "", err
	}
	return summary(Failover(ctx, s.attic, s.desk, LongRequest()))
}
