package cli

import (
	"io"
	"net/http"
	"strings"
	"testing"
)

func TestInviteWithACode(t *testing.T) {
	for _, tt := range []struct {
		args, response string
		status         int
		want           string
	}{
		{"ab cd", `{"name":"attic","address":"10.0.0.2","joined":true}`, 0, "attic (10.0.0.2) has joined"},
		{"-", `{"name":"attic"}`, 0, "has not appeared yet"},
		{"ab cd", "", 1, "older release"},
		{"ab cd --allow-upgrade", "{}", 2, "tandem upgrade allow"},
	} {
		env := standIn(t, map[string]http.HandlerFunc{"POST /admin/cluster/admit": func(w http.ResponseWriter, r *http.Request) {
			if body, _ := io.ReadAll(r.Body); !strings.Contains(string(body), `"code":"ab cd"`) {
				t.Errorf("%s: sent %s", tt.args, body)
			}
			if tt.response == "" {
				w.WriteHeader(http.StatusNotFound)
			}
			io.WriteString(w, tt.response)
		}})
		var out strings.Builder
		status := Run(t.Context(), Env{Args: strings.Fields("invite " + tt.args), Environ: env, In: strings.NewReader("ab cd\n"), Out: &out, Err: &out})
		if status != tt.status || !strings.Contains(out.String(), tt.want) {
			t.Errorf("%s: status %d, %s", tt.args, status, &out)
		}
	}
}
