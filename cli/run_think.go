package cli

import (
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"tandem/internal/progress"
)

// thinkValues are those of Ollama's --think.
var thinkValues = []string{"true", "false", "low", "medium", "high", "max"}

// thinkSetting is one of thinkValues, or "" for the model's default. It implements pflag.Value.
type thinkSetting string

func (t *thinkSetting) String() string { return string(*t) }
func (t *thinkSetting) Type() string   { return "string" }

func (t *thinkSetting) Set(value string) error {
	if !slices.Contains(thinkValues, value) {
		return fmt.Errorf("allowed: %s", strings.Join(thinkValues, ", "))
	}
	*t = thinkSetting(value)
	return nil
}

// field is the value of the request's "think".
func (t *thinkSetting) field() any {
	if *t == "true" || *t == "false" {
		return *t == "true"
	}
	return string(*t)
}

// set carries out the words after /set.
func (c *conversation) set(words []string) error {
	line := strings.Join(words, " ")
	switch {
	case line == "nothink":
		c.think = "false"
	case line == "think":
		c.think = "true"
	case len(words) == 2 && words[0] == "think":
		if err := c.think.Set(words[1]); err != nil {
			return fmt.Errorf("/set think %.40q: %w", words[1], err)
		}
	default:
		return fmt.Errorf("/set %.40q: no such setting; allowed: think, think LEVEL, nothink", line)
	}
	state := strings.NewReplacer("true", "on", "false", "off").Replace(string(c.think))
	_, err := fmt.Fprintf(c.notes, "Reasoning: %s.\n", state)
	return err
}

const ansiDim, ansiPlain = "\x1b[2m", "\x1b[22m"

// responseView prints a streamed response, with its reasoning set apart or left out.
type responseView struct {
	text          wordWrapper
	dimmed        wordWrapper
	status        *progress.Line // stands in for reasoning that is left out
	showReasoning bool
	inReasoning   bool
}

func newResponseView(out io.Writer, status *progress.Line, showReasoning bool) *responseView {
	width := terminalWidth(out)
	v := &responseView{text: wordWrapper{out: out, width: width}, status: status, showReasoning: showReasoning}
	v.dimmed = v.text
	if os.Getenv("NO_COLOR") == "" {
		v.dimmed.out = dimWriter{out}
	}
	return v
}

func (v *responseView) reasoning(text string) {
	if text == "" {
		return
	}
	begins := !v.inReasoning
	v.inReasoning = true
	switch {
	case v.showReasoning && begins:
		v.text.endLine()
		v.dimmed.write("Thinking...\n" + text)
	case v.showReasoning:
		v.dimmed.write(text)
	case begins:
		v.status.Show("thinking")
	}
}

func (v *responseView) answer(text string) {
	if text == "" {
		return
	}
	if v.inReasoning && v.showReasoning {
		v.dimmed.endLine()
		v.dimmed.write("...done thinking.\n\n")
	} else if v.inReasoning {
		v.status.Show("")
	}
	v.inReasoning = false
	v.text.write(text)
}

func (v *responseView) end() {
	if v.inReasoning && v.showReasoning {
		v.dimmed.endLine()
		return
	}
	v.text.flush()
	fmt.Fprintln(v.text.out)
}

// endLine begins a new line on a terminal, unless the current one is empty.
func (w *wordWrapper) endLine() {
	if w.column > 0 || len(w.word) > 0 {
		w.write("\n")
	}
}

// dimWriter dims each piece by itself, so that an interrupted command leaves the terminal as it was.
type dimWriter struct{ out io.Writer }

// Write implements io.Writer.
func (w dimWriter) Write(p []byte) (int, error) {
	if _, err := fmt.Fprintf(rawOutput(w.out), "%s%s%s", ansiDim, escapeControls(p), ansiPlain); err != nil {
		return 0, err
	}
	return len(p), nil
}
