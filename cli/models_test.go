package cli

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// standIn serves some routes, and returns the environment that selects it.
func standIn(t *testing.T, routes map[string]http.HandlerFunc) []string {
	mux := http.NewServeMux()
	for pattern, serve := range routes {
		mux.Handle(pattern, serve)
	}
	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)
	return []string{"NODE_DATA_DIR=" + t.TempDir(), "NODE_LISTEN=" + server.Listener.Addr().String()}
}

func TestCtrlCCancelsAPull(t *testing.T) {
	ctx, interrupt := context.WithCancel(t.Context())
	cancelled := make(chan string, 1)
	env := standIn(t, map[string]http.HandlerFunc{
		"POST /api/pull": func(_ http.ResponseWriter, r *http.Request) {
			if body, _ := io.ReadAll(r.Body); string(body) != `{"all":true,"model":"coder"}` {
				t.Errorf("asked to pull %s", body)
			}
			interrupt()
			<-r.Context().Done()
		},
		"DELETE /api/pull": func(_ http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			cancelled <- string(body)
		},
	})
	code := Run(ctx, Env{Args: []string{"pull", "--json", "--all", "coder"}, Environ: env, In: strings.NewReader(""), Out: io.Discard, Err: io.Discard})
	if code == 0 || len(cancelled) == 0 || <-cancelled != `{"model":"coder"}` {
		t.Errorf("status %d, or the node was not asked to cancel", code)
	}
}

func TestCommandsNameTheNodesThatAreLeft(t *testing.T) {
	for _, tt := range []struct{ command, route, response, want string }{
		{"rm coder", "DELETE /api/delete?local", `{"remains_on":["attic","desk"]}`, "coder remains on attic, desk; `tandem rm --all` deletes it everywhere\n"},
		{"rm coder --json", "DELETE /api/delete?local", `{"remains_on":["desk"]}`, `"desk"`},
		{"rm coder --json", "DELETE /api/delete?local", "", `"coder"`},
		{"rm coder", "DELETE /api/delete?local", `{"deleted_on":["attic","desk"]}`, "deleted coder\nits copies on attic, desk are deleted too\n"},
		{"rm coder", "DELETE /api/delete?local", `{"weights_used_by":["butler"]}`, "deleted coder; freed nothing, because its weights are also those of butler\n"},
		{"rm coder", "DELETE /api/delete?local", `{"freed_bytes":2048}`, "deleted coder; freed 2.0 KiB\nto undo: tandem pull coder\n"},
		{"rm coder", "DELETE /api/delete?local", `{"trash_bytes":2048,"restorable":true}`, "tandem models restore coder\nto free its 2.0 KiB now: tandem models trash empty coder\n"},
		{"rm --all coder", "POST /admin/cluster/withdraw", `[{"node":"desk","trash_bytes":1024,"restorable":true},{"node":"attic","trash_bytes":1024}]`, "2.0 KiB now: tandem models trash empty --all coder\n"},
		{"models trash", "GET /admin/models/trash", `{"models":[],"warnings":["desk is away"]}`, "the trash is empty\ndesk is away\n"},
		{"models trash empty --all", "POST /admin/models/purge", `{"models":["coder","coder"],"freed_bytes":2048}`, "deleted coder for good; freed 2.0 KiB\n"},
		{"models restore coder", "POST /admin/models/restore", `{"name":"coder","node":"desk"}`, "restored coder on desk\n"},
		{"rm --all coder", "POST /admin/cluster/withdraw", `[{"node":"desk","pending":true,"warning":"desk is away"}]`, "desk is away\n"},
		{"pull coder", "POST /api/pull", `{"status":"desk is away"}` + "\n" + `{"status":"success"}`, "desk is away\nsuccess\n"},
		{"cluster rotate-secret", "POST /admin/cluster/secret", `{"away":["desk"],"pending":true}`, "pending: desk\nthe old secret is accepted from the pending nodes until"},
		{"cluster rotate-secret --leave-out", "POST /admin/cluster/secret", `{"away":["desk"]}`, "not updated: desk\nthe old secret expires"},
	} {
		env := standIn(t, map[string]http.HandlerFunc{"/": func(w http.ResponseWriter, r *http.Request) {
			if r.Method+" "+r.RequestURI != tt.route {
				http.NotFound(w, r)
				return
			}
			fmt.Fprint(w, tt.response)
		}})
		if code, out, errs := run(t, env, strings.Fields(tt.command)...); code != 0 || !strings.Contains(out+errs, tt.want) {
			t.Errorf("%s: status %d, %s%s", tt.command, code, out, errs)
		}
	}
}
