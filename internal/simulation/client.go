package simulation

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"time"

	"tandem/internal/clip"
)

const (
	ownerKey = "the-key-of-the-owner"
	// requestLimit is when a request counts as hung. It is twice the longest fault.
	requestLimit = 30 * time.Minute
)

type object = map[string]any

// response is the outcome of an HTTP request.
type response struct {
	status int // 0 if err is set
	header http.Header
	body   []byte
	err    error
}

func (r response) ok() bool { return r.status == http.StatusOK }

// stored reports whether a command has succeeded without a warning that it is not on disk.
func (r response) stored() bool { return r.ok() && !bytes.Contains(r.body, []byte("could not save")) }

// refused reports whether a command has surely changed nothing.
func (r response) refused() bool { return r.status >= 400 && r.status < 500 }

func (r response) String() string {
	if r.err != nil {
		return r.err.Error()
	}
	return fmt.Sprint(r.status, " ", clip.Text(string(bytes.TrimSpace(r.body)), 400))
}

// call sends a request from the machine itself.
func (n *host) call(ctx context.Context, method, key, path string, body object) response {
	var data []byte
	if body != nil {
		data, _ = json.Marshal(body) // of plain values
	}
	req, err := http.NewRequestWithContext(ctx, method, n.URL+path, bytes.NewReader(data))
	if err != nil {
		return response{err: err}
	}
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("Authorization", "Bearer "+key)
	resp, err := n.Client.Do(req)
	if err != nil {
		return response{err: err}
	}
	defer resp.Body.Close()
	if data, err = io.ReadAll(resp.Body); err != nil {
		return response{err: err}
	}
	return response{status: resp.StatusCode, header: resp.Header, body: data}
}

// request sends a POST, or a GET if body is nil.
func (w *world) request(n *host, key, path string, body object) response {
	if body == nil {
		return w.send(n, http.MethodGet, key, path, nil)
	}
	return w.send(n, http.MethodPost, key, path, body)
}

// send is call with the check that it ends.
func (w *world) send(n *host, method, key, path string, body object) response {
	ctx, cancel := context.WithTimeout(context.Background(), requestLimit)
	defer cancel()
	r := n.call(ctx, method, key, path, body)
	if ctx.Err() != nil {
		w.violate(RequestsEnd, "%s on %s has not ended after %v", path, n.plan.Name, requestLimit)
	}
	return r
}

// demand is a request or command that may have a reason to wake a machine.
type demand struct {
	began, ended time.Time // ended is zero while it runs
	hopeless     bool      // its model fits not even all machines together
}

func (w *world) beginDemand(hopeless bool) (end func()) {
	d := &demand{began: time.Now(), hopeless: hopeless}
	w.locked(func() { w.demands = append(w.demands, d) })
	return func() { w.locked(func() { d.ended = time.Now() }) }
}
