package api

import (
	"fmt"
	"maps"
	"net/http/httptest"
	"os"
	"regexp"
	"strings"
	"testing"

	"tandem/node/api/internal/auth"
)

// docs/api.md lists exactly the routes that are served, with their methods and scopes.
func TestManualMatchesTheServer(t *testing.T) {
	read := func(path string) string {
		data, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		return string(data)
	}
	manual, s := read("../../docs/api.md"), New(Config{})
	served := map[string]string{}
	for _, m := range regexp.MustCompile(`(?m)^\t\t"(/[^"]*)":`).FindAllStringSubmatch(read("server.go"), -1) {
		path, w := strings.TrimSuffix(m[1], "{$}"), httptest.NewRecorder()
		s.mux.ServeHTTP(w, httptest.NewRequest("TRACE", path, nil)) // the 405 lists the methods
		for method := range strings.SplitSeq(w.Header().Get("Allow"), ", ") {
			served[method+" "+path] = auth.ScopeOf(path).String()
			if auth.ScopeOf(path) == auth.ScopeAny {
				served[method+" "+path] = "any"
			}
			if auth.Public(httptest.NewRequest(method, path, nil)) {
				served[method+" "+path] = "none"
			}
		}
	}
	documented, route := map[string]string{}, regexp.MustCompile("`([A-Z]+ /[^`]*)`")
	for line := range strings.Lines(manual) {
		if cells := strings.Split(line, " | "); len(cells) == 3 {
			for _, m := range route.FindAllStringSubmatch(cells[0], -1) {
				documented[m[1]] = cells[1]
			}
		}
	}
	if len(served) == 0 {
		t.Fatal("no routes found in server.go")
	}
	all := maps.Clone(served)
	maps.Copy(all, documented)
	for name := range all {
		if served[name] != documented[name] {
			t.Errorf("%s: served with the scope %q, documented with %q", name, served[name], documented[name])
		}
	}
	for name, d := range map[string]Sampling{"OpenAI, Anthropic": openAIDefaults(), "Ollama": ollamaDefaults(), "llama-server": llamaDefaults()} {
		if row := fmt.Sprintf("| %s | %v | %v | %v | %v | %v |", name, d.Temperature, d.TopK, d.TopP, d.MinP, d.RepeatPenalty); !strings.Contains(manual, row) {
			t.Errorf("the table of defaults lacks %s", row)
		}
	}
}
