//go:build corpus

package chat

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"tandem/node/models/gguf"
	"tandem/node/models/gguf/gguftest"
)

// firstScript is the token of a scripted model's first response, after three special and 256 byte tokens.
const firstScript = 259

// scriptedModel writes a model with one token for each response. A request selects one with
// logit_bias, and the model then ends its turn.
func scriptedModel(t *testing.T, template string, responses []string) string {
	const eos = 2
	tokens, types := []string{"<unk>", "<s>", "<EOS>"}, []int32{2, 3, 3}
	for b := range 256 {
		tokens, types = append(tokens, fmt.Sprintf("<0x%02X>", b)), append(types, 6)
	}
	for _, text := range responses {
		tokens, types = append(tokens, text), append(types, 4)
	}
	m := gguftest.Llama()
	m.Layers, m.Heads, m.KVHeads, m.Context, m.SPM, m.Template = 1, 1, 1, 16384, true, template
	w := m.Writer()
	w.Set("tokenizer.ggml.tokens", tokens)
	w.Set("tokenizer.ggml.token_type", types)
	w.Set("tokenizer.ggml.scores", make([]float32, len(tokens)))
	w.Set("tokenizer.ggml.eos_token_id", uint32(eos))
	w.Set("tokenizer.ggml.add_space_prefix", false)
	input, output := make([]float32, len(tokens)*m.Embedding), make([]float32, len(tokens)*m.Embedding)
	for id := range tokens {
		input[id*m.Embedding+min(id/firstScript, 1)] = 1000
	}
	output[eos*m.Embedding+1] = 100
	w.Remove("token_embd.weight")
	w.Floats("token_embd.weight", gguf.F32, []uint64{uint64(m.Embedding), uint64(len(tokens))}, input)
	w.Floats("output.weight", gguf.F32, []uint64{uint64(m.Embedding), uint64(len(tokens))}, output)
	path := filepath.Join(t.TempDir(), "scripted.gguf")
	if err := os.WriteFile(path, gguftest.Files(w)[0], 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// startLlamaServer returns the URL of a server that runs until the test ends.
func startLlamaServer(t *testing.T, model string) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	address := l.Addr().(*net.TCPAddr)
	l.Close()
	server := exec.CommandContext(t.Context(), "../../tools/engine/run.sh", "llama-server", "-m", model, "--host", "127.0.0.1", "--port", fmt.Sprint(address.Port),
		"-c", "16384", "-np", "1", "-t", "1", "--device", "none", "--cache-ram", "0", "--no-warmup", "--offline")
	if err := server.Start(); err != nil {
		t.Fatal(err)
	}
	running, exited := context.WithTimeout(context.Background(), time.Minute)
	waited := make(chan struct{})
	go func() {
		_ = server.Wait() // it is killed
		exited()
		close(waited)
	}()
	t.Cleanup(func() { <-waited })
	for tick := time.Tick(20 * time.Millisecond); running.Err() == nil; <-tick {
		if resp, err := http.Get("http://" + address.String() + "/health"); err == nil {
			resp.Body.Close()
			if resp.StatusCode == http.StatusOK {
				return "http://" + address.String()
			}
		}
	}
	t.Fatal("llama-server did not start")
	return ""
}

// askLlamaServer has the model write a response. The error is the server's refusal.
func askLlamaServer(t *testing.T, url string, token int) (r reading, err error) {
	var tools []any
	for _, tool := range agentTools() {
		tools = append(tools, map[string]any{"type": "function", "function": map[string]any{"name": tool.Name, "description": tool.Description, "parameters": tool.Parameters}})
	}
	body, _ := json.Marshal(map[string]any{"messages": []any{map[string]string{"role": "user", "content": "Question?"}}, "tools": tools, "parallel_tool_calls": true,
		"chat_template_kwargs": map[string]bool{"enable_thinking": true}, "temperature": 0, "max_tokens": 2, "logit_bias": [][]int{{token, 100}}})
	resp, err := (&http.Client{Timeout: time.Minute}).Post(url+"/v1/chat/completions", "application/json", bytes.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	text, _ := io.ReadAll(resp.Body)
	var got struct {
		Choices []struct {
			Message struct {
				Content   string
				Reasoning string                         `json:"reasoning_content"`
				Calls     []struct{ Function CallDelta } `json:"tool_calls"`
			}
		}
	}
	if json.Unmarshal(text, &got) != nil || len(got.Choices) == 0 {
		return r, fmt.Errorf("%.200s", text)
	}
	m := got.Choices[0].Message
	r.content, r.reasoning = m.Content, m.Reasoning
	for _, call := range m.Calls {
		r.calls = append(r.calls, call.Function)
	}
	return r, nil
}

// TestAgainstLlamaServer gives both parsers the same responses for each template in $TEMPLATES. It
// logs every difference, and fails where only llama-server finds the calls that the model meant.
func TestAgainstLlamaServer(t *testing.T) {
	paths, _ := filepath.Glob(filepath.Join(os.Getenv("TEMPLATES"), "*.jinja"))
	outcomes := map[string]map[string]int{} // by variant
	for _, path := range paths {
		t.Run(filepath.Base(path), func(t *testing.T) {
			source, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			tpl, err := Parse(string(source), Options{EOS: "<EOS>", ControlTexts: controlsOf(path, string(source))})
			if err != nil {
				t.Fatal(err)
			}
			responses := scriptedResponses(t, tpl, stopTokens)
			var texts []string
			for _, s := range responses {
				if !slices.Contains(texts, s.text) {
					texts = append(texts, s.text)
				}
			}
			url := startLlamaServer(t, scriptedModel(t, string(source), texts))
			for _, s := range responses {
				ours := readPieces(tpl, agentTools(), s.thinkOpen, visible(tpl, s.text), 3)
				theirs, err := askLlamaServer(t, url, firstScript+slices.Index(texts, s.text))
				outcome := compareReadings(s, ours, theirs, err)
				if outcomes[s.variant] == nil {
					outcomes[s.variant] = map[string]int{}
				}
				if outcomes[s.variant][outcome]++; outcome != "both" {
					t.Logf("%s: %s: %q\n      tandem: %s\nllama-server: %s %v", s.variant, outcome, s.text, ours, theirs, err)
				}
				if outcome == "only llama-server" {
					t.Fail()
				}
			}
		})
	}
	for _, variant := range slices.Sorted(maps.Keys(outcomes)) {
		t.Logf("%-28s %v", variant, outcomes[variant])
	}
	if len(outcomes) == 0 {
		t.Error("nothing was compared")
	}
}

// compareReadings names the parsers that found the calls of a response.
func compareReadings(s scriptedResponse, ours, theirs reading, refusal error) string {
	same := func(a, b string) bool { return strings.TrimSpace(a) == strings.TrimSpace(b) }
	switch we, they := s.means(ours.calls), refusal == nil && s.means(theirs.calls); {
	case we && they && same(ours.content, theirs.content) && same(ours.reasoning, theirs.reasoning):
		return "both"
	case we && they:
		return "both, with other text"
	case they:
		return "only llama-server"
	case we && refusal != nil:
		return "only tandem, error"
	case we:
		return "only tandem"
	}
	return "neither"
}
