package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode"

	"tandem/internal/progress"
	"tandem/node"
)

const (
	// labelWidth is where the text of a banner row begins.
	labelWidth = 14
	startPoll  = 200 * time.Millisecond
	quickStart = 3 * time.Second
	// warningQuiet is how long a warning must not have occurred before it is news again.
	warningQuiet = time.Hour
	warningsMax  = 1024 // that are remembered
	warningBytes = 600
)

// calmScreen is what a node shows on a terminal in place of its log: progress, a banner, each
// warning once, and a last row that keeps the address in view. It reads the log as JSON lines.
type calmScreen struct {
	line  *progress.Line
	out   io.Writer // above the line
	width int
	level slog.Level

	mu       sync.Mutex
	warned   map[string]time.Time
	members  map[string]string // the states of the other nodes, by id
	self     string            // this node's id
	address  string            // "" until the banner is shown
	held     bool              // a bar has the last row
	activity string            // what the node does instead of being ready
	notReady bool
	waiting  bool     // for the machines without which settings cannot change
	joining  bool     // the address to join does not answer
	requests int      // that it received, or worked on for other machines
	counted  []string // the ids of the last ones
}

// newCalmScreen returns nil if the log is wanted: without a terminal, or when a setting asks for it.
func (a *app) newCalmScreen(c node.Config, settings []node.Setting) *calmScreen {
	levelGiven := slices.ContainsFunc(settings, func(s node.Setting) bool { return s.Name == "log-level" && s.Origin != "default" })
	var level slog.Level
	_ = level.UnmarshalText([]byte(c.LogLevel)) // the settings have checked it
	wantsLog := c.LogFormat == "json" || levelGiven && level < slog.LevelWarn
	width, line := terminalWidth(a.env.Out), progress.New(rawOutput(a.env.Err))
	hasScreen := width > 0 && line != nil && lookup(a.env.Environ, "TERM") != "dumb"
	if wantsLog || !hasScreen {
		return nil
	}
	return newCalmScreenOn(line, a.env.Out, width, level)
}

func newCalmScreenOn(line *progress.Line, out io.Writer, width int, level slog.Level) *calmScreen {
	return &calmScreen{line: line, out: line.Above(out), width: width, level: max(level, slog.LevelWarn),
		warned: map[string]time.Time{}, members: map[string]string{}}
}

// row prints a label and a text, which is wrapped below itself.
func (s *calmScreen) row(label, text string) {
	io.WriteString(s.out, hanging(fmt.Sprintf("%-*s", labelWidth, label), printable(text), s.width))
}

// followStart shows downloads and loads until the default model answers or cannot be had. The
// banner comes at the end of a quick start, below its warnings, and otherwise before the wait.
func (s *calmScreen) followStart(ctx context.Context, n *node.Node) error {
	defer s.hold()()
	showBanner := sync.OnceFunc(func() {
		if holdForCode(ctx, n, s) { // finding a member by its name takes a while, so a code may have appeared since the start
			s.showBanner(n)
		}
	})
	tried := make(chan error, 1)
	go func() { tried <- n.WaitReady(ctx) }() // it ends with ctx
	tick := time.NewTicker(startPoll)
	defer tick.Stop()
	began, announced := time.Now(), map[string]bool{}
	for {
		select {
		case err := <-tried:
			s.line.Show("")
			if ctx.Err() == nil {
				showBanner()
			}
			return err
		case <-tick.C:
		}
		status, _ := n.Status(ctx).(node.Status)
		if len(status.Getting) > 0 || time.Since(began) > quickStart {
			showBanner()
		}
		if len(status.Getting) == 0 {
			s.line.Show(fmt.Sprintf("%.0f s: %s", time.Since(began).Seconds(), cmp.Or(status.Node.Reason, "starting")))
			continue
		}
		g := status.Getting[0]
		if g.Total == 0 {
			s.line.Show(g.Status + ": " + g.Name)
			continue
		}
		if !announced[g.Name] {
			announced[g.Name] = true
			io.WriteString(s.out, hanging("", "Getting "+printable(g.Name), s.width))
		}
		verb, _, _ := strings.Cut(g.Status, " ")
		s.line.Bytes(verb, g.Completed, g.Total)
	}
}

// showBanner prints the banner, and begins to keep the last row.
func (s *calmScreen) showBanner(n *node.Node) {
	banner, address := n.Banner()
	for text := range strings.Lines(banner) {
		if text = strings.TrimSuffix(text, "\n"); strings.HasPrefix(text, "  ") && len(text) > labelWidth {
			s.row(text[:labelWidth], text[labelWidth:])
		} else {
			fmt.Fprintln(s.out, text)
		}
	}
	if _, err := exec.LookPath("tandem"); err != nil {
		s.row("  commands", "tandem is not in PATH: type `"+os.Args[0]+"` in its place")
	}
	s.update(func() { s.address = address })
}

// hold leaves the last row to the caller until release.
func (s *calmScreen) hold() (release func()) {
	s.update(func() { s.held = true })
	return func() { s.update(func() { s.held = false }) }
}

// update changes the state, and redraws the last row.
func (s *calmScreen) update(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
	if s.address == "" || s.held {
		return
	}
	nodes := 1
	for _, state := range s.members {
		if state != "left" && state != "failed" {
			nodes++
		}
	}
	state := count(nodes, "machine")
	if s.joining && len(s.members) == 0 {
		state = "waiting to join"
	}
	if s.requests > 0 { // a stage of a split model works without seeing any
		state += ", " + count(s.requests, "request")
	}
	if s.notReady {
		state = "not ready"
	}
	s.line.Show(fmt.Sprintf("%s | %s | Ctrl-C stops", s.address, cmp.Or(s.activity, state)))
}

func count(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

// logRecord is a line of the JSON log.
type logRecord map[string]any

func (r logRecord) text(key string) string {
	if r[key] == nil {
		return ""
	}
	return fmt.Sprint(r[key])
}

// Write takes one line of the log. What is not JSON is printed as it is.
func (s *calmScreen) Write(line []byte) (int, error) {
	var r logRecord
	var level slog.Level
	if json.Unmarshal(line, &r) != nil || level.UnmarshalText([]byte(r.text("level"))) != nil {
		return s.out.Write(line)
	}
	s.update(func() {
		s.follow(r)
		if level >= s.level {
			s.warn(level, r)
		}
	})
	return len(line), nil
}

// memberNews is what is said when another node enters a state.
var memberNews = map[string]string{"alive": "joined", "failed": "unreachable", "left": "left"}

// roleNews explains a role that this node has taken.
var roleNews = map[string]string{
	"prefill": "this machine now reads prompts for the others",
	"decode":  "this machine now writes answers",
	"hybrid":  "this machine now reads prompts and writes answers",
}

// follow takes in the events that change the last row.
func (s *calmScreen) follow(r logRecord) {
	s.joining = s.joining || strings.HasPrefix(r.text("msg"), "waiting to join ")
	if news, _, ok := strings.Cut(r.text("msg"), " the cluster's default model; "); ok && r.text("level") == "INFO" {
		s.row(clock()+"default", news+" "+r.text("model")) // a download that no command here has asked for
	}
	switch r.text("msg") {
	case "request_finished", "request_served":
		s.countRequest(r.text("id"))
	case "model_loading":
		s.activity = "loading " + progress.Tail(r.text("model"), 28)
	case "model_loaded", "model_failed":
		s.activity = ""
	case "ready":
		s.notReady = r["ready"] != true
	case "paused":
		s.activity = "paused"
	case "resumed":
		s.activity = ""
	case "stopping":
		s.activity = "stopping"
	case "leader_changed":
		s.followLeader(r)
	case "role_taken":
		s.row(clock()+"role", fmt.Sprintf("%s: %s (%s)", r.text("to"), roleNews[r.text("to")], r.text("reason")))
	case "member_changed":
		id, state := r.text("id"), r.text("state")
		before := s.members[id]
		if id == s.self || state == before {
			return
		}
		s.members[id] = state
		wasPresent := before != "" && before != "failed" && before != "left"
		if news := memberNews[state]; news != "" && wasPresent != (state == "alive") {
			s.row(clock()+news+" ", r.text("name"))
		}
	}
}

// followLeader says once that settings have to wait, and when that is over.
func (s *calmScreen) followLeader(r logRecord) {
	news, passes := passingVacancy(r.text("reason"))
	switch hasLeader := r["quorum"] == true; {
	case hasLeader && s.waiting:
		s.row(clock()+"ok", "all is well: settings can be changed again")
		s.waiting = false
	case hasLeader || s.waiting:
	case news != "":
		s.row(clock()+"waiting", news)
		s.waiting = true
	case !passes: // it is shown as a warning
		s.waiting = true
	}
}

// countRequest counts a request once, although a machine can have several parts in it.
func (s *calmScreen) countRequest(id string) {
	const remembered = 64
	if id == "" || !slices.Contains(s.counted, id) {
		s.requests++
		s.counted = append(s.counted[max(0, len(s.counted)-remembered):], id)
	}
}

func clock() string { return time.Now().Format("15:04 ") }

// warn prints a warning unless it repeats one with other numbers.
func (s *calmScreen) warn(level slog.Level, r logRecord) {
	text := warningText(r)
	if text == "" {
		return
	}
	key := r.text("model") + "\n" + r.text("node") + "\n" + strings.Map(withoutDigit, text)
	last, known := s.warned[key]
	if !known && len(s.warned) == warningsMax {
		clear(s.warned)
	}
	s.warned[key] = time.Now()
	if known && time.Since(last) < warningQuiet {
		return
	}
	label := "warning"
	if level >= slog.LevelError {
		label = "error"
	}
	s.row(clock()+label, text)
	if remedy := r.text("remedy"); remedy != "" {
		s.row("", remedy)
	}
	if stack := r.text("stack"); stack != "" {
		fmt.Fprintln(s.out, stack)
	}
}

func withoutDigit(r rune) rune {
	if unicode.IsDigit(r) {
		return -1
	}
	return r
}
