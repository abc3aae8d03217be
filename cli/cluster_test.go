package cli

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"tandem/node"
)

// A node that finds nobody says so where people look first.
func TestStatusOfANodeThatFindsNobody(t *testing.T) {
	_, env := startNode(t, func(c *node.Config) { c.Join = []string{"127.0.0.1:1"} })
	out := ""
	for range 1000 {
		if _, out, _ = run(t, env, "status"); strings.Contains(out, "waiting to join 127.0.0.1:1") {
			break
		}
	}
	if !strings.Contains(out, "waiting to join 127.0.0.1:1") || !strings.Contains(out, "give --join the right address") || strings.Contains(out, "recover") || strings.Contains(out, "LEADER") {
		t.Error(out)
	}
}

// Ctrl-C at a question ends the command, and is no yes.
func TestQuestionsEndWithTheContext(t *testing.T) {
	n := startKVNode(t)
	n.answers["/healthz"], n.answers["/v1/models"], n.answers["/admin/cluster/settings"] = "{}", `{"data":[{"id":"m"}]}`, `{"quorum":true}`
	for _, tt := range []struct {
		args []string
		code int
	}{{[]string{"cluster", "recover"}, 1}, {[]string{"run"}, 0}} {
		t.Run(tt.args[0], func(t *testing.T) {
			ctx, interrupt := context.WithCancel(t.Context())
			in, keyboard := io.Pipe()
			defer keyboard.Close()
			env := Env{Args: tt.args, Environ: []string{"NODE_DATA_DIR=" + t.TempDir(), "NODE_LISTEN=" + n.Listener.Addr().String()}, In: &onRead{Reader: in, do: interrupt}, Out: io.Discard, Err: io.Discard}
			if code := Run(ctx, env); code != tt.code {
				t.Errorf("status %d", code)
			}
		})
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if strings.Contains(strings.Join(n.asked, "; "), "/admin/cluster/recover") {
		t.Error("it recovered")
	}
}

func TestDrainWaits(t *testing.T) {
	for _, tt := range []struct {
		flags, status, want string
		code                int
	}{
		{"--wait 1h", `{"open_streams":0}`, "0 requests are still running", 0},
		{"--wait 1ms", `{"open_streams":2}`, "2 requests are still running: --wait has passed", 1},
		{"--wait 1h --undo", `{}`, "without --undo", 2},
	} {
		n := startKVNode(t)
		n.answers["/admin/cluster/drain"], n.answers["/admin/status"] = `{"draining":true,"running":2}`, tt.status
		env := []string{"NODE_DATA_DIR=" + t.TempDir(), "NODE_LISTEN=" + n.Listener.Addr().String()}
		if code, out, errs := run(t, env, strings.Fields("drain "+tt.flags)...); code != tt.code || !strings.Contains(out+errs, tt.want) {
			t.Errorf("drain %s: status %d, %s%s", tt.flags, code, out, errs)
		}
	}
}

// onRead calls do when somebody begins to read.
type onRead struct {
	io.Reader
	do func()
}

func (r *onRead) Read(p []byte) (int, error) {
	r.do()
	return r.Reader.Read(p)
}

// A node becomes a cluster of one only after a yes, or with --yes.
func TestRecoverAsksFirst(t *testing.T) {
	for _, tt := range []struct {
		answer, flag string
		done         bool
	}{{"y\n", "", true}, {"yes\n", "", true}, {"n\n", "", false}, {"\n", "", false}, {"", "", false}, {"", "--yes", true}} {
		t.Run(fmt.Sprintf("%q %s", tt.answer, tt.flag), func(t *testing.T) {
			recovered := false
			s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				recovered = recovered || r.URL.Path == "/admin/cluster/recover"
				fmt.Fprint(w, `{"cluster":"c","quorum":false,"reason":"no quorum: 1 of 2 voters, missing n2"}`)
			}))
			defer s.Close()
			args := []string{"cluster", "recover", "--listen", strings.TrimPrefix(s.URL, "http://")}
			if tt.flag != "" {
				args = append(args, tt.flag)
			}
			var out, errs bytes.Buffer
			code := Run(context.Background(), Env{Args: args, Environ: []string{"NODE_DATA_DIR=" + t.TempDir()}, In: strings.NewReader(tt.answer), Out: &out, Err: &errs})
			if recovered != tt.done || (code == 0) != tt.done {
				t.Errorf("recovered %v, status %d: %s", recovered, code, errs.String())
			}
			if asked := strings.Contains(errs.String(), "[y/N]"); asked != (tt.flag == "") {
				t.Errorf("asked %v: %s", asked, errs.String())
			}
		})
	}
}
