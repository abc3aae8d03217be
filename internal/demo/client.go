package demo

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"

	"tandem/internal/story"
)

const (
	// receiveBuffer limits how far a node can write ahead of the client's reads.
	receiveBuffer = 64 << 10
	responseMax   = 16 << 20
	refusalMax    = 1 << 10
	begunBytes    = 60

	chatPath = "/v1/chat/completions"
)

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

// StatusError is a response other than a success.
type StatusError struct {
	Status int
	text   string
}

func (e *StatusError) Error() string { return e.text }

// open makes a GET request, or with a body a POST request. The caller closes the response.
func (n *Node) open(ctx context.Context, path string, body object) (*http.Response, error) {
	method := http.MethodGet
	var data bytes.Buffer
	if body != nil {
		method = http.MethodPost
		if err := json.NewEncoder(&data).Encode(body); err != nil {
			return nil, err
		}
	}
	request, err := http.NewRequestWithContext(ctx, method, n.url+path, &data)
	if err != nil {
		return nil, err
	}
	request.Header.Set("Content-Type", "application/json")
	if n.Key != "" && path == "/v1/messages" {
		request.Header.Set("X-Api-Key", n.Key)
	} else if n.Key != "" {
		request.Header.Set("Authorization", "Bearer "+n.Key)
	}
	response, err := client.Do(request)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", n.Name, err)
	}
	response.Body = http.MaxBytesReader(nil, response.Body, responseMax)
	if response.StatusCode/100 == 2 {
		return response, nil
	}
	defer response.Body.Close()
	text, _ := io.ReadAll(io.LimitReader(response.Body, refusalMax)) // the status is the failure
	return nil, &StatusError{response.StatusCode, fmt.Sprintf("%s: %s: %s: %s", n.Name, path, response.Status, text)}
}

// Call returns the response to a GET request, or with a body to a POST request.
func (n *Node) Call(ctx context.Context, path string, body object) ([]byte, error) {
	response, err := n.open(ctx, path, body)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	return io.ReadAll(response.Body)
}

func (n *Node) get(ctx context.Context, path string, into any) error {
	data, err := n.Call(ctx, path, nil)
	if err != nil {
		return err
	}
	return json.Unmarshal(data, into)
}

func (n *Node) post(ctx context.Context, path string, body object) error {
	_, err := n.Call(ctx, path, body)
	return err
}

// stream passes the data of each server-sent event to take, until that has the last one.
func (n *Node) stream(ctx context.Context, path string, body object, take func(data []byte) (last bool, err error)) (http.Header, error) {
	response, err := n.open(ctx, path, body)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	lines := bufio.NewScanner(response.Body)
	for lines.Scan() {
		data, ok := bytes.CutPrefix(lines.Bytes(), []byte("data: "))
		if !ok {
			continue
		}
		last, err := take(data)
		if err != nil {
			return nil, fmt.Errorf("%s: %s: %w", n.Name, path, err)
		}
		if last {
			_, err := io.Copy(io.Discard, response.Body) // closing early would cancel the request
			return response.Header, err
		}
	}
	return nil, fmt.Errorf("%s: %s: the stream broke off: %w", n.Name, path, cmp.Or(lines.Err(), io.ErrUnexpectedEOF))
}

// Reply is a streamed chat completion, with the node's account of it.
type Reply struct {
	Header http.Header
	Text   string
	Usage  usage
	Story  story.Story
}

type usage struct {
	Prompt     int `json:"prompt_tokens"`
	Completion int `json:"completion_tokens"`
	Details    struct {
		Cached int `json:"cached_tokens"`
	} `json:"prompt_tokens_details"`
}

// add takes in one event of the stream.
func (r *Reply) add(data []byte) (last bool, err error) {
	if string(data) == "[DONE]" {
		return true, nil
	}
	var chunk struct {
		Choices []struct{ Delta struct{ Content string } }
		Usage   usage
		Error   any
	}
	if err := json.Unmarshal(data, &chunk); err != nil {
		return false, err
	}
	if chunk.Error != nil {
		return false, fmt.Errorf("the stream failed: %s", data)
	}
	r.Usage = chunk.Usage // the last chunk has it
	for _, choice := range chunk.Choices {
		r.Text += choice.Delta.Content
	}
	return false, nil
}

// Chat streams a completion to its end.
func (n *Node) Chat(ctx context.Context, request object) (Reply, error) {
	return n.chat(ctx, chatPath, request, nil)
}

// chat calls onBegun, if set, once it has begunBytes of text, and before it reads further.
func (n *Node) chat(ctx context.Context, path string, request object, onBegun func() error) (r Reply, err error) {
	r.Header, err = n.stream(ctx, path, request, func(data []byte) (bool, error) {
		before := len(r.Text)
		last, err := r.add(data)
		if before < begunBytes && len(r.Text) >= begunBytes && onBegun != nil {
			err = onBegun()
		}
		return last, err
	})
	if err != nil {
		return r, err
	}
	err = n.get(ctx, "/v1/requests/"+r.Header.Get("X-Tandem-Request-Id")+"/story", &r.Story)
	return r, err
}
