package cli

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"tandem/internal/platform/console"
	"tandem/internal/progress"
	"tandem/node"
	"tandem/node/models/builtin"
)

func (a *app) runCommand() *cobra.Command {
	var system string
	var asJSON, hideThinking bool
	var think thinkSetting
	var images []string
	cmd := &cobra.Command{Use: "run [MODEL] [PROMPT...]", Short: "Chat in the terminal; with a prompt, print the response and exit",
		Long:              "Chat in the terminal; with a prompt, print the response and exit.\nA MODEL that the cluster lacks is pulled first. No node needs to run.",
		ValidArgsFunction: a.completeModels,
		RunE: func(cmd *cobra.Command, args []string) error {
			c, _, err := a.config()
			if err != nil {
				return err
			}
			named, err := a.namedModel(c, "run")
			if err != nil {
				return err
			}
			if len(c.Models) == 0 && beginsWithModel(args) {
				c.Models = []string{builtin.Name} // a node of its own then downloads no other
			}
			return a.withNode(cmd.Context(), c, func(ctx context.Context, cl *client) error {
				ch := &conversation{client: cl, out: a.env.Out, notes: a.env.Err, status: progress.New(rawOutput(a.env.Err)),
					think: think, showReasoning: !hideThinking && terminalWidth(a.env.Out) > 0}
				if system != "" {
					ch.messages = append(ch.messages, chatMessage{Role: "system", Content: system})
				}
				for _, path := range images {
					if err := ch.attach(path); err != nil {
						return fmt.Errorf("--image: %w", err)
					}
				}
				byDefault := named == "" && !beginsWithModel(args)
				if ch.model, args, err = a.provideModel(ctx, cl, named, args); err != nil {
					return err
				}
				if byDefault && len(args) > 0 && !asJSON { // a chat's greeting names it, and so does the JSON
					ch.status.Show("")
					fmt.Fprintf(a.env.Err, "%s answers, the default model\n", printable(ch.model))
				}
				if len(args) > 0 && asJSON {
					return ch.askJSON(ctx, strings.Join(args, " "))
				}
				if len(args) > 0 {
					return ch.ask(ctx, strings.Join(args, " "))
				}
				if asJSON {
					return usageError{errors.New("--json: a chat cannot be printed as JSON; allowed: with a PROMPT")}
				}
				return a.converse(ctx, ch)
			})
		}}
	cmd.Flags().StringVar(&system, "system", "", "system prompt")
	cmd.Flags().VarPF(&think, "think", "", "turn reasoning on, or set it with =: "+strings.Join(thinkValues, ", ")).NoOptDefVal = "true"
	cmd.Flags().BoolVar(&hideThinking, "hidethinking", false, "do not show the reasoning; a pipe never gets it")
	cmd.Flags().StringArrayVar(&images, "image", nil, "image file to send with the first prompt; repeatable")
	return withUsage(jsonFlag(cmd, &asJSON), "json", "print the API response to PROMPT as JSON")
}

// namedModel is the model that --model names for a command that uses one, or "".
func (a *app) namedModel(c node.Config, command string) (string, error) {
	switch _, given := a.flags["model"]; {
	case !given || len(c.Models) == 0:
		return "", nil
	case len(c.Models) > 1:
		return "", usageError{fmt.Errorf("%s: --model names several models; allowed: one", command)}
	}
	return c.Models[0], nil
}

// askJSON prints the whole answer of the API to one question.
func (c *conversation) askJSON(ctx context.Context, question string) error {
	var answer json.RawMessage
	messages := append(c.messages, c.question(question))
	if err := c.client.post(ctx, "/v1/chat/completions", c.request(messages), &answer); err != nil {
		return err
	}
	return printJSON(c.out, answer)
}

// withNode calls use with a client of the running node, or of one that lives as
// long as use takes.
func (a *app) withNode(ctx context.Context, c node.Config, use func(context.Context, *client) error) error {
	cl := newClient(c)
	var status any
	err := cl.get(ctx, "/healthz", &status)
	if !noNodeHere(err) {
		return use(ctx, cl)
	}
	c.Listen, c.LogLevel = "127.0.0.1:0", "error"
	c = withoutTLS(c)
	n, err := node.New(c)
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancel(ctx)
	ended := make(chan error, 1)
	go func() { ended <- n.Run(ctx) }()
	defer func() { stop(); <-ended }()
	select {
	case <-n.Listening():
	case err := <-ended:
		ended <- err
		return err
	}
	c.Listen = n.Addr()
	cl = newClient(c)
	cl.own = true
	if err := n.WaitReady(ctx); err != nil {
		return err
	}
	return use(ctx, cl)
}

// chooseModel finds the model to ask, and what of the arguments is the prompt: all of them
// if --model named the model.
func chooseModel(ctx context.Context, cl *client, named string, args []string) (model string, prompt []string, err error) {
	if named == "" {
		if beginsWithModel(args) {
			args = slices.Concat([]string{modelArgument(args[0])}, args[1:])
		}
		return pickModel(ctx, cl, args)
	}
	if len(args) > 0 && args[0] == named { // it is said twice
		args = args[1:]
	}
	if cl.own { // it was started with that model, so that is its default
		model, _, err = pickModel(ctx, cl, nil)
		return model, args, err
	}
	name := node.ModelName(named)
	model, left, err := pickModel(ctx, cl, []string{name})
	if err == nil && len(left) > 0 {
		err = fmt.Errorf("model %q was not found; `tandem models` lists them", name)
	}
	return model, args, err
}

// pickModel takes the first argument for a model if the node has one of that
// name, and the node's default if it has blanks: a prompt in quotes. One word that is
// no model is an error, not the first word of a prompt for another model.
func pickModel(ctx context.Context, cl *client, args []string) (string, []string, error) {
	var list struct {
		Data []struct {
			ID      string `json:"id"`
			Default bool   `json:"default"`
		} `json:"data"`
	}
	if err := cl.get(ctx, "/v1/models", &list); err != nil {
		return "", nil, err
	}
	fallback := ""
	var names []string
	for _, m := range list.Data {
		names = append(names, m.ID)
		if len(args) > 0 && (m.ID == args[0] || m.ID == args[0]+":latest") {
			return m.ID, args[1:], nil
		}
		if m.Default || fallback == "" {
			fallback = m.ID
		}
	}
	if fallback == "" {
		return "", nil, errors.New("the node has no model; get one with `tandem pull hf.co/HuggingFaceTB/SmolLM2-135M-Instruct`")
	}
	if beginsWithModel(args) {
		if full, err := node.MeantModel(args[0], names); full != "" || err != nil {
			return full, args[1:], err
		}
		return "", nil, &absentModelError{name: args[0], known: names}
	}
	return fallback, args, nil
}

const warningHeader = "X-Tandem-Warning"

type chatMessage struct {
	Role    string `json:"role"`
	Content any    `json:"content"` // a string, or parts
}

// conversation is a chat with one model.
type conversation struct {
	client   *client
	out      io.Writer
	notes    io.Writer      // for all but the responses
	status   *progress.Line // loading and prefill; nil without a terminal
	model    string
	messages []chatMessage
	images   []any // content parts for the next question

	think         thinkSetting
	showReasoning bool
}

// request is the body of a chat completion.
func (c *conversation) request(messages []chatMessage) map[string]any {
	body := map[string]any{"model": c.model, "messages": messages}
	if c.think != "" {
		body["think"] = c.think.field()
	}
	return body
}

// ask sends the conversation with one more question and prints the answer as it
// comes. A question that fails leaves the conversation as it was.
func (c *conversation) ask(ctx context.Context, question string) error {
	messages := append(c.messages, c.question(question))
	start := time.Now()
	body := c.request(messages)
	maps.Copy(body, map[string]any{"stream": true, "stream_options": map[string]any{"include_usage": true}, "return_progress": c.status != nil})
	resp, err := c.client.do(ctx, http.MethodPost, "/v1/chat/completions", body)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	var answer strings.Builder
	var stats responseStats
	screen := newResponseView(c.out, c.status, c.showReasoning)
	warning := resp.Header.Get(warningHeader)
	err = lines(resp.Body, func(line []byte) error {
		data, ok := bytes.CutPrefix(line, []byte("data: "))
		if !ok || string(data) == "[DONE]" {
			return nil
		}
		var chunk struct {
			Choices []struct {
				Delta struct {
					Content          string `json:"content"`
					ReasoningContent string `json:"reasoning_content"`
				} `json:"delta"`
			} `json:"choices"`
			Status  string            `json:"status"`
			Headers map[string]string `json:"headers"` // of a stream that began before the request was placed
			Usage   *struct {
				Prompt     int64 `json:"prompt_tokens"`
				Completion int64 `json:"completion_tokens"`
				Details    struct {
					Cached int64 `json:"cached_tokens"`
				} `json:"prompt_tokens_details"`
			} `json:"usage"`
			Error *struct {
				Message string `json:"message"`
			} `json:"error"`
		}
		if err := json.Unmarshal(data, &chunk); err != nil {
			return err
		}
		if chunk.Error != nil {
			return errors.New(chunk.Error.Message)
		}
		warning = cmp.Or(chunk.Headers[warningHeader], warning)
		if chunk.Status != "" {
			c.status.Show(chunk.Status)
		}
		for _, choice := range chunk.Choices {
			if choice.Delta.Content+choice.Delta.ReasoningContent != "" {
				if stats.ttft == 0 {
					stats.ttft = time.Since(start)
					c.status.Show("")
				}
				stats.decode = time.Since(start) - stats.ttft
			}
			answer.WriteString(choice.Delta.Content)
			screen.reasoning(choice.Delta.ReasoningContent)
			screen.answer(choice.Delta.Content)
		}
		if u := chunk.Usage; u != nil {
			stats.prompt, stats.cached, stats.completion = u.Prompt, u.Details.Cached, u.Completion
		}
		return nil
	})
	c.status.Show("")
	unanswered := screen.inReasoning
	screen.end()
	if err != nil {
		return err
	}
	c.messages = append(messages, chatMessage{Role: "assistant", Content: answer.String()})
	if warning != "" {
		fmt.Fprintln(c.notes, "tandem:", warning)
	}
	if unanswered {
		fmt.Fprintln(c.notes, "tandem: the response ended during its reasoning; --think=false or `/set nothink` turns that off")
	}
	if stats.completion > 0 {
		fmt.Fprintf(c.notes, "[%s]\n", stats)
	}
	return nil
}

// converse reads questions until the input ends or the user types /bye. On a terminal
// it goes on after a question that failed; a script learns of it.
func (a *app) converse(ctx context.Context, c *conversation) error {
	read, terminal := a.lineReader()
	io.WriteString(c.out, wrapLines("Chat with "+c.model+"; /bye exits, /clear resets the conversation, /set nothink turns reasoning off.\n", terminalWidth(c.out)))
	for {
		line, err := read(ctx)
		if err != nil || strings.TrimSpace(line) == "/bye" {
			if errors.Is(err, io.EOF) || ctx.Err() != nil {
				err = nil
			}
			return err
		}
		switch words := strings.Fields(line); {
		case len(words) == 0:
		case words[0] == "/set":
			err = c.set(words[1:])
		case len(words) == 1 && words[0] == "/clear":
			c.messages = slices.DeleteFunc(c.messages, func(m chatMessage) bool { return m.Role != "system" })
		default:
			err = c.ask(ctx, strings.TrimSpace(line))
		}
		switch {
		case err == nil:
		case !terminal:
			return err
		case ctx.Err() != nil:
			return nil
		default:
			fmt.Fprintln(c.out, "tandem:", err)
		}
	}
}

// readUntil waits for read or the end of the context. Nothing ends a read of a terminal or
// a pipe but input: one that is given up lasts as long as the process.
func readUntil(ctx context.Context, read func() (string, error)) (string, error) {
	type result struct {
		text string
		err  error
	}
	done := make(chan result, 1)
	go func() {
		text, err := read()
		done <- result{text, err}
	}()
	select {
	case r := <-done:
		return r.text, r.err
	case <-ctx.Done():
		return "", ctx.Err()
	}
}

// lineReader edits lines with history on a terminal and reads plain lines
// elsewhere.
func (a *app) lineReader() (read func(context.Context) (string, error), terminal bool) {
	in, ok := a.env.In.(*os.File)
	if !ok || !term.IsTerminal(int(in.Fd())) {
		sc := bufio.NewScanner(a.env.In)
		sc.Buffer(make([]byte, 64<<10), lineLimit)
		next := func() (string, error) {
			if !sc.Scan() {
				if sc.Err() != nil {
					return "", sc.Err()
				}
				return "", io.EOF
			}
			return sc.Text(), nil
		}
		return func(ctx context.Context) (string, error) { return readUntil(ctx, next) }, false
	}
	if out, ok := rawOutput(a.env.Out).(*os.File); ok {
		console.EnableANSI(out) // line editing moves the cursor
	}
	t := term.NewTerminal(struct {
		io.Reader
		io.Writer
	}{in, rawOutput(a.env.Out)}, ">>> ")
	return func(ctx context.Context) (string, error) {
		// Raw mode only while a line is read: the answer is printed with the
		// terminal's own line ends, and Ctrl-C stops it.
		state, err := term.MakeRaw(int(in.Fd()))
		if err != nil {
			return "", err
		}
		defer term.Restore(int(in.Fd()), state)
		return readUntil(ctx, t.ReadLine)
	}, true
}
