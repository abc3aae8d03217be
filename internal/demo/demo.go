package demo

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"tandem/internal/units"
)

const (
	// ChatModel is offered to the web UI's chat if the user has it.
	ChatModel = "SmolLM2-135M-Instruct"
	// SlowFlag makes a node of Options.Command use SlowNetwork.
	SlowFlag = "slow-link"

	// logTailLines of each node are shown after a failure.
	logTailLines = 8
)

// Options configure Run.
type Options struct {
	// Command starts a node that measures its links with ProbeBytes, and knows SlowFlag.
	Command []string
	// Program is what the user types to run tandem.
	Program string
	// ChatFile holds ChatModel, and is only read; "": the user does not have it.
	ChatFile string
	// Exit ends the demo after its scenes.
	Exit bool
	// Print shows a paragraph after a label, which may be empty.
	Print func(label, text string)
}

// show is one run of the demo. desk receives every request and never restarts, so its web UI has
// all of them.
type show struct {
	Options
	desk, attic, laptop *Node

	first Reply // to firstDocument
}

func (s *show) nodes() []*Node { return []*Node{s.desk, s.attic, s.laptop} }

// Run plays all scenes, and then keeps the cluster up until ctx ends. It leaves no process or file.
func Run(ctx context.Context, o Options) (err error) {
	dir, err := os.MkdirTemp("", "tandem-demo-")
	if err != nil {
		return fmt.Errorf("the demo needs a scratch directory; set TMPDIR to one that you can write: %w", err)
	}
	defer func(dir string) { err = errors.Join(err, os.RemoveAll(dir)) }(dir)
	if dir, err = filepath.Abs(dir); err != nil {
		return err
	}
	s := newShow(o, dir)
	for _, n := range s.nodes() {
		defer func() { err = errors.Join(err, n.Kill()) }()
	}
	if o.ChatFile != "" && !o.Exit {
		if err := s.offerChatModel(dir); err != nil {
			return err
		}
	}
	err = s.play(ctx)
	if err == nil && !o.Exit {
		err = s.stayUp(ctx)
	}
	if err != nil && ctx.Err() != nil {
		return errors.New("the demo was interrupted")
	}
	if err != nil {
		s.printLogs()
	}
	return err
}

func newShow(o Options, dir string) *show {
	secret := rand.Text()
	node := func(name string, flags ...string) *Node {
		flags = append(flags, "--kv-shared=off") // KV takes the network, as between real machines
		return &Node{Name: name, Home: filepath.Join(dir, name), Command: o.Command, Flags: flags, Secret: secret}
	}
	return &show{Options: o, desk: node("desk"), attic: node("attic"), laptop: node("laptop", "--"+SlowFlag)}
}

// offerChatModel gives the model to desk and attic. A file's name is its model's, and that of a
// stored one is a digest.
func (s *show) offerChatModel(dir string) error {
	path := filepath.Join(dir, ChatModel+".gguf")
	for _, n := range []*Node{s.desk, s.attic} {
		n.Flags = append(n.Flags, "--model="+path)
	}
	if os.Symlink(s.ChatFile, path) == nil {
		return nil
	}
	data, err := os.ReadFile(s.ChatFile) // Windows reserves links for administrators
	if err != nil {
		return err
	}
	return os.WriteFile(path, data, 0o600)
}

func (s *show) play(ctx context.Context) error {
	began := time.Now()
	if err := s.desk.Start(ctx, nil); err != nil {
		return err
	}
	s.Print("Watch the machines at ", s.desk.url+"/#/cluster")
	s.Print("", "")
	s.Print("", "Three real tandem processes play the machines desk, attic and laptop, with the built-in model. "+
		"They share this computer's CPU, so you see what a cluster does, but not what it gains.")
	for i, scene := range script {
		s.Print("", "")
		s.Print(fmt.Sprintf("%d. ", i+1), scene.title)
		s.Print("   arranged  ", scene.arranged)
		happened, err := scene.play(s, ctx)
		if err != nil {
			return fmt.Errorf("scene %d failed: %w", i+1, err)
		}
		s.Print("   happened  ", happened)
	}
	s.Print("", "")
	s.Print("", fmt.Sprintf("All %d scenes played in %s.", len(script), units.Seconds(time.Since(began).Seconds())))
	return nil
}

// stayUp restores the cluster and leaves it to the user.
func (s *show) stayUp(ctx context.Context) error {
	s.Print("", "Restarting attic and preparing the chat ...")
	if err := s.attic.Start(ctx, s.desk, "--role=prefill"); err != nil {
		return err
	}
	if err := errors.Join(s.laptop.setRole(ctx, "auto"), s.drainOnly(ctx, nil), SetRoles(ctx, s.desk, s.attic)); err != nil {
		return err
	}
	model := Model
	chat := "The built-in model knows only about tandem. For real answers, download " + ChatModel + " first, as `make demo` does."
	if s.ChatFile != "" {
		model = ChatModel
		chat = ChatModel + " answers. Paste a page of text to see attic help."
	}
	if err := s.prepareChat(ctx, model); err != nil {
		return err
	}
	s.Print("", "attic is back with the role prefill, desk has decode, and laptop is still slow.")
	s.Print("", "")
	s.Print("   web UI    ", s.desk.url)
	s.Print("   chat      ", chat)
	s.Print("   commands  ", s.Program+" trace --listen "+s.desk.url)
	s.Print("             ", "status and top work the same way.")
	s.Print("", "")
	s.Print("", "Ctrl-C stops the machines and deletes their files.")
	select {
	case <-ctx.Done():
		return nil
	case <-s.desk.exited: // the user may well kill one of the others
		return fmt.Errorf("desk has exited: %s", s.desk.cmd.ProcessState)
	}
}

// prepareChat makes a model the default, and lets the scheduler know its speed.
func (s *show) prepareChat(ctx context.Context, model string) error {
	for _, n := range []*Node{s.desk, s.attic} {
		if err := n.learnSpeed(ctx, model); err != nil {
			return err
		}
	}
	return s.desk.set(ctx, "default_model", model)
}

// printLogs shows the ends of the logs, which are about to be deleted.
func (s *show) printLogs() {
	for _, n := range s.nodes() {
		lines := slices.Collect(strings.Lines(n.Log()))
		for _, line := range lines[max(0, len(lines)-logTailLines):] {
			s.Print(n.Name+": ", line)
		}
	}
}
