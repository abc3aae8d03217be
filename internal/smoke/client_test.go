package smoke

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

// receiveBuffer limits how far a node can write ahead of the test's reads.
const receiveBuffer = 64 << 10

var client = &http.Client{Timeout: timeout, Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}

func dial(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	if err := conn.(*net.TCPConn).SetReadBuffer(receiveBuffer); err != nil {
		conn.Close()
		return nil, err
	}
	return conn, nil
}

type object = map[string]any

// send makes a GET request, or with a body a POST request. The caller closes the response.
func (n *node) send(t *testing.T, key, path string, body object) *http.Response {
	t.Helper()
	method := http.MethodGet
	var data bytes.Buffer
	if body != nil {
		method = http.MethodPost
		must(t, json.NewEncoder(&data).Encode(body))
	}
	request, err := http.NewRequestWithContext(t.Context(), method, n.url+path, &data)
	must(t, err)
	request.Header.Set("Content-Type", "application/json")
	if key != "" && path == "/v1/messages" {
		request.Header.Set("X-Api-Key", key)
	} else if key != "" {
		request.Header.Set("Authorization", "Bearer "+key)
	}
	response, err := client.Do(request)
	must(t, err)
	return response
}

func requireSuccess(t *testing.T, response *http.Response) {
	t.Helper()
	if response.StatusCode/100 != 2 {
		text, _ := io.ReadAll(response.Body) // the status is the failure
		t.Fatalf("%s: %s: %s", response.Request.URL, response.Status, text)
	}
}

// call returns the body of a successful response.
func (n *node) call(t *testing.T, path string, body object) []byte {
	t.Helper()
	response := n.send(t, ownerKey, path, body)
	defer response.Body.Close()
	requireSuccess(t, response)
	data, err := io.ReadAll(response.Body)
	must(t, err)
	return data
}

// textAt returns the string at a path such as "choices.text", or "". Of an array it takes the first element.
func textAt(t *testing.T, data []byte, path string) string {
	t.Helper()
	var value any
	must(t, json.Unmarshal(data, &value))
	for name := range strings.SplitSeq(path, ".") {
		fields, _ := value.(object)
		value = fields[name]
		if list, _ := value.([]any); len(list) > 0 {
			value = list[0]
		}
	}
	text, _ := value.(string)
	return text
}

type status struct {
	Cluster struct {
		Quorum  bool
		Members []struct {
			Name, State, Role string
			Models            []string
		}
	}
	Models []struct {
		PrefixCache bool `json:"kv_kept"`
	}
	KV struct {
		RAM, Disk struct{ Blocks int }
	}
}

func (n *node) status(t *testing.T) (s status) {
	t.Helper()
	must(t, json.Unmarshal(n.call(t, "/admin/status", nil), &s))
	return s
}

// metric returns the value of one series, or for a name without labels the sum of all.
func (n *node) metric(t *testing.T, name string) (sum int) {
	t.Helper()
	series := regexp.MustCompile(`(?m)^` + regexp.QuoteMeta(name) + `(?:\{.*\})? (\S+)$`)
	for _, match := range series.FindAllSubmatch(n.call(t, "/metrics", nil), -1) {
		value, err := strconv.ParseFloat(string(match[1]), 64)
		must(t, err)
		sum += int(value)
	}
	return sum
}

// counter is a metric with its value before some work.
type counter struct {
	node   *node
	name   string
	before int
}

func (n *node) counter(t *testing.T, name string) counter {
	t.Helper()
	return counter{node: n, name: name, before: n.metric(t, name)}
}

// awaitRise returns the increase once it is at least want. A node may count work after it has responded.
func (c counter) awaitRise(t *testing.T, want int) (got int) {
	t.Helper()
	c.node.await(t, c.name+" rises by "+strconv.Itoa(want), func() bool {
		got = c.node.metric(t, c.name) - c.before
		return got >= want
	})
	return got
}

func (c counter) wantRise(t *testing.T, want int) {
	t.Helper()
	if got := c.awaitRise(t, want); got != want {
		t.Fatalf("%s: %s rose by %d, want %d", c.node.name, c.name, got, want)
	}
}

// reply is a streamed chat completion.
type reply struct {
	header http.Header
	text   string
	usage  usage
}

type usage struct {
	Prompt     int `json:"prompt_tokens"`
	Completion int `json:"completion_tokens"`
	Details    struct {
		Cached int `json:"cached_tokens"`
	} `json:"prompt_tokens_details"`
}

// chat streams a completion to its end. It calls onFirstText, if set, before it reads further.
func (n *node) chat(t *testing.T, key string, request object, onFirstText func()) reply {
	t.Helper()
	response := n.send(t, key, "/v1/chat/completions", request)
	defer response.Body.Close()
	requireSuccess(t, response)
	r := reply{header: response.Header}
	lines := bufio.NewScanner(response.Body)
	for lines.Scan() {
		data, ok := strings.CutPrefix(lines.Text(), "data: ")
		if !ok {
			continue
		}
		if data == "[DONE]" {
			return r
		}
		var chunk struct {
			Choices []struct{ Delta struct{ Content string } }
			Usage   usage
			Error   any
		}
		must(t, json.Unmarshal([]byte(data), &chunk))
		if chunk.Error != nil {
			t.Fatalf("%s: the stream failed after %q: %s", n.name, r.text, data)
		}
		r.usage = chunk.Usage // the last chunk has it
		for _, choice := range chunk.Choices {
			r.text += choice.Delta.Content
		}
		if r.text != "" && onFirstText != nil {
			onFirstText()
			onFirstText = nil
		}
	}
	t.Fatalf("%s: the stream ended without [DONE] after %q: %v", n.name, r.text, lines.Err())
	return r
}
