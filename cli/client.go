package cli

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"tandem/internal/certs"
	"tandem/node"
)

// client talks to a running node.
type client struct {
	base string
	key  string
	http *http.Client
	own  bool // the node lives for this command only

	mu    sync.Mutex // guards base until probe is false
	probe bool       // whether the node serves HTTPS is not known yet
}

// errNoNode says that nothing answers at the address.
type errNoNode struct{ base string }

func (e errNoNode) Error() string {
	return fmt.Sprintf("no node is reachable at %s; start one with `tandem`, or select another with --listen", e.base)
}

// orNoNode turns a failure to connect into errNoNode.
func orNoNode(err error, base string) error {
	var opErr *net.OpError
	if errors.As(err, &opErr) && opErr.Op == "dial" {
		return errNoNode{base}
	}
	return err
}

// noNodeHere tells whether a node of this machine was asked for and none runs: only then
// may a command do without it, with this machine's data folder.
func noNodeHere(err error) bool {
	var none errNoNode
	if !errors.As(err, &none) {
		return false
	}
	u, err := url.Parse(none.base)
	if err != nil {
		return false
	}
	ip := net.ParseIP(u.Hostname())
	return u.Hostname() == "localhost" || ip != nil && ip.IsLoopback()
}

// lineLimit bounds one line of a streamed answer: a token with 20 alternatives
// is some kilobytes, a list of models some hundred.
const lineLimit = 4 << 20

func newClient(c node.Config) *client {
	host, port, err := net.SplitHostPort(c.Listen)
	if err != nil {
		host, port = "127.0.0.1", "9494"
	}
	if ip := net.ParseIP(host); host == "" || ip != nil && ip.IsUnspecified() {
		host = "127.0.0.1"
	}
	scheme := "http://"
	if c.TLS == "auto" || c.TLSCert != "" || c.TLSCA != "" {
		scheme = "https://"
	}
	dialer := &net.Dialer{Timeout: 3 * time.Second}
	return &client{base: scheme + net.JoinHostPort(host, port), probe: scheme == "http://", key: node.FirstKey(c), http: &http.Client{Transport: &http.Transport{
		DialContext: dialer.DialContext,
		DialTLSContext: func(ctx context.Context, _, addr string) (net.Conn, error) {
			return certs.Dial(ctx, dialer, addr, c.TLSCA)
		},
	}}}
}

// do sends one request with a JSON body, or none if it is nil, and returns the open
// answer; the caller closes its body. Answers other than 2xx become errors with the
// node's own message.
func (c *client) do(ctx context.Context, method, path string, body any) (*http.Response, error) {
	if body == nil {
		return c.send(ctx, method, path, "", nil)
	}
	data, err := json.Marshal(body)
	if err != nil {
		return nil, err
	}
	return c.send(ctx, method, path, "application/json", bytes.NewReader(data))
}

// send is do with any body.
func (c *client) send(ctx context.Context, method, path, media string, body io.Reader) (*http.Response, error) {
	base, err := c.url(ctx)
	if err != nil {
		return nil, err
	}
	req, err := http.NewRequestWithContext(ctx, method, base+path, body)
	if err != nil {
		return nil, err
	}
	if file, ok := body.(*io.SectionReader); ok {
		req.ContentLength = file.Size()
	}
	req.Header.Set("User-Agent", "tandem")
	if media != "" {
		req.Header.Set("Content-Type", media)
	}
	if c.key != "" {
		req.Header.Set("Authorization", "Bearer "+c.key)
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return nil, orNoNode(err, base)
	}
	if resp.StatusCode/100 != 2 {
		defer resp.Body.Close()
		return nil, answerError(resp)
	}
	return resp, nil
}

// answerError takes the message out of an OpenAI or Ollama error body.
func answerError(resp *http.Response) error {
	data, _ := io.ReadAll(io.LimitReader(resp.Body, 1<<16))
	var openai struct {
		Error struct {
			Message string `json:"message"`
		} `json:"error"`
	}
	var ollama struct {
		Error string `json:"error"`
	}
	message := fmt.Sprintf("the node returned %s: %s", resp.Status, strings.TrimSpace(string(data))) // unless it has sent a sentence
	if json.Unmarshal(data, &openai) == nil && openai.Error.Message != "" {
		message = openai.Error.Message
	} else if json.Unmarshal(data, &ollama) == nil && ollama.Error != "" {
		message = ollama.Error
	}
	if resp.StatusCode == http.StatusUnauthorized {
		message += "; pass it with --api-key or NODE_API_KEY. A generated key is in the file api-key in the node's data directory, where commands with sudo find that of the system service"
	}
	return statusError{resp.StatusCode, message}
}

// statusError is a response other than 2xx.
type statusError struct {
	status  int
	message string
}

func (e statusError) Error() string { return e.message }

// StatusCode is for clusterbench.Client.
func (e statusError) StatusCode() int { return e.status }

// get decodes a JSON answer into v.
func (c *client) get(ctx context.Context, path string, v any) error {
	resp, err := c.do(ctx, http.MethodGet, path, nil)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	return json.NewDecoder(resp.Body).Decode(v)
}

// post sends a JSON body and decodes the JSON answer into v.
func (c *client) post(ctx context.Context, path string, body, v any) error {
	resp, err := c.do(ctx, http.MethodPost, path, body)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	return json.NewDecoder(resp.Body).Decode(v)
}

// lines calls each with every non-empty line of a streamed answer.
func lines(r io.Reader, each func(line []byte) error) error {
	sc := bufio.NewScanner(r)
	sc.Buffer(make([]byte, 64<<10), lineLimit)
	for sc.Scan() {
		if len(sc.Bytes()) == 0 {
			continue
		}
		if err := each(sc.Bytes()); err != nil {
			return err
		}
	}
	return sc.Err()
}
