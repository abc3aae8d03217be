package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"tandem/node"
)

// templateBytesMax stops the reading of a wrong file, such as a model. The node has the real limit.
const templateBytesMax = 1 << 20

// templateCommand is `models template`.
func (a *app) templateCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{Use: "template MODEL FILE NAME", Short: "Derive a model that has another chat template", Args: exactArgs(3, 3, "MODEL, FILE and the new NAME"),
		Long: "FILE is a Jinja template, or a Go template of Ollama's. NAME shares the weights of MODEL, and takes no further space.",
		RunE: func(cmd *cobra.Command, args []string) error {
			model, file, name := args[0], args[1], args[2]
			source, err := readTemplate(file)
			if err != nil {
				return err
			}
			c, _, err := a.config()
			if err != nil {
				return err
			}
			warnings, err := newClient(c).deriveWithTemplate(cmd.Context(), model, source, name)
			if err != nil {
				return err
			}
			for _, warning := range warnings {
				fmt.Fprintln(a.env.Err, "warning:", printable(warning))
			}
			if asJSON {
				return printJSON(a.env.Out, map[string]string{"name": name, "from": model})
			}
			_, err = fmt.Fprintf(a.env.Out, "%s is %s with the template from %s\n", name, model, file)
			return err
		}}
	return jsonFlag(cmd, &asJSON)
}

var (
	// These two are for the text before the first tag. A template can have fences of its own, as around an example.
	markdownFence = regexp.MustCompile("(?m)\\A\\s*```|^```(jinja|go|\\s*\\z)")
	modelfileLine = regexp.MustCompile(`(?m)^(?i:template) +"|^TEMPLATE +\z|^FROM +\S+\r?$`)
	// Blank lines after a Jinja template's last tag would end each prompt.
	afterLastTag = regexp.MustCompile(`([%}#]})\s+\z`)
	// turnMarker matches <|im_start|>, <|turn>, <｜User｜>, <start_of_turn> and [INST], but no tag of plain XML.
	turnMarker = regexp.MustCompile(`<[|｜][\w▁]+[|｜]?>|<\w+\|>|<(start|end)_of_turn>|\[/?INST\]`)
)

// readTemplate returns the template in a file, and refuses a file that holds more than that.
func readTemplate(file string) (string, error) {
	f, err := os.Open(file)
	if err != nil {
		return "", err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(textReader(f), templateBytesMax+1))
	if err != nil {
		return "", err
	}
	source := string(data)
	beforeTags, _, _ := strings.Cut(source, "{{")
	beforeTags, _, _ = strings.Cut(beforeTags, "{%")
	switch {
	case len(data) > templateBytesMax || !strings.Contains(source, "{{") || json.Valid(data):
		return "", fmt.Errorf("%s is not a chat template; give a file that holds only the template, such as chat_template.jinja", file)
	case !utf8.Valid(data):
		return "", fmt.Errorf("%s is not in UTF-8; save it with that encoding", file)
	case modelfileLine.MatchString(beforeTags):
		return "", fmt.Errorf("%s is a Modelfile; give a file that holds only the text of its TEMPLATE, or use `ollama create`", file)
	case markdownFence.MatchString(beforeTags) || endsInFence(source):
		return "", fmt.Errorf("%s has a Markdown code fence, which would reach every prompt; delete the fence and the text around it", file)
	case strings.Contains(source, "{%"):
		return afterLastTag.ReplaceAllString(source, "$1"), nil
	}
	return source, nil
}

// endsInFence reports whether a fence is closed that was never opened, as when a copy has missed the first line.
func endsInFence(source string) bool {
	return strings.HasSuffix(strings.TrimSpace(source), "\n```") && strings.Count(source, "```")%2 == 1
}

// deriveWithTemplate creates a model, and returns what looks wrong with it.
func (c *client) deriveWithTemplate(ctx context.Context, model, source, name string) (warnings []string, err error) {
	// /api/create would download a missing model, without progress.
	err = c.post(ctx, "/api/show", map[string]string{"model": model}, new(any))
	if refusal, ok := errors.AsType[statusError](err); ok && refusal.status == http.StatusNotFound {
		return nil, fmt.Errorf("no node has the model %q; choose one that `tandem models` lists, or pull it first", model)
	}

	// Both come first, because NAME may replace MODEL. A broken template, which renders nothing, is a reason to do that.
	usual, _ := c.samplePrompt(ctx, model)
	copies := c.otherNodesWith(ctx, name)
	if err := c.post(ctx, "/api/create", map[string]any{"model": name, "from": model, "template": source, "stream": false}, new(any)); err != nil {
		return nil, err
	}

	if problem := c.sampleProblem(ctx, name, usual); problem != "" {
		warnings = append(warnings, problem)
	}
	if len(copies) > 0 {
		warnings = append(warnings, fmt.Sprintf("a copy that was pulled to %s keeps the old template until you run `tandem pull --all %s`", strings.Join(copies, " or "), name))
	}
	return warnings, nil
}

const sampleMessage = "What is a tandem?"

func (c *client) samplePrompt(ctx context.Context, model string) (string, error) {
	var rendered struct{ Prompt string }
	err := c.post(ctx, "/apply-template", map[string]any{"model": model, "messages": []map[string]string{{"role": "user", "content": sampleMessage}}}, &rendered)
	return rendered.Prompt, err
}

// sampleProblem renders a chat, and says what is wrong with its prompt. The markers of the model's
// usual prompt are right, although some models spell them with several tokens.
func (c *client) sampleProblem(ctx context.Context, model, usual string) string {
	prompt, err := c.samplePrompt(ctx, model)
	if err != nil {
		return fmt.Sprintf("a sample chat could not be rendered: %v", err)
	}
	if !strings.Contains(prompt, sampleMessage) {
		return fmt.Sprintf("the template leaves out the user's message: a sample chat becomes %.200q", prompt)
	}
	const markersMax = 16
	var foreign []string
	for _, marker := range turnMarker.FindAllString(prompt, markersMax) {
		if strings.Contains(usual, marker) || slices.Contains(foreign, marker) {
			continue
		}
		var tokenized struct{ Tokens []int }
		if err := c.post(ctx, "/tokenize", map[string]string{"model": model, "content": marker}, &tokenized); err != nil {
			return fmt.Sprintf("the template's turn markers could not be checked: %v", err)
		}
		if len(tokenized.Tokens) > 1 {
			foreign = append(foreign, marker)
		}
	}
	if len(foreign) > 0 {
		return fmt.Sprintf("the model has no token for %s, so its responses may not end; use a template of its own family", strings.Join(foreign, " or "))
	}
	return ""
}

// otherNodesWith names the peers that have a model beside this node. A key that may not read the status sees none.
func (c *client) otherNodesWith(ctx context.Context, model string) (nodes []string) {
	var s node.Status
	if c.get(ctx, "/admin/status", &s) != nil {
		return nil
	}
	isModel := func(name string) bool {
		return strings.EqualFold(name, model) || strings.EqualFold(name, model+":latest")
	}
	if !slices.ContainsFunc(ownMember(s).Models, isModel) { // then each node that has it gets the template
		return nil
	}
	for _, m := range s.Cluster.Members {
		if m.ID != s.Node.ID && slices.ContainsFunc(m.Models, isModel) {
			nodes = append(nodes, m.Name)
		}
	}
	return nodes
}
