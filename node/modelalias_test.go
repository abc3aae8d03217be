package node_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/engine/enginetest"
	"tandem/node/models/gguf/gguftest"
)

// aliasHouse is a hub with the model "tiny", and a PC with "big".
type aliasHouse struct {
	t       *testing.T
	hub, pc *household.Machine
}

// startAliasHouse makes "coder" an alias for big and tiny.
func startAliasHouse(t *testing.T, h *household.House, hub, pc household.Spec, waitSeconds float64) aliasHouse {
	hub.Flags += " --model " + h.Tiny
	pc.Flags += modelFlag(t, h, "big", gguftest.Qwen3().Writer())
	a := aliasHouse{t, startNamed(h, "hub", hub), startNamed(h, "pc", pc)}
	h.Settle()
	a.set("coder", waitSeconds, "big", "tiny")
	return a
}

func (a aliasHouse) set(name string, waitSeconds float64, models ...string) {
	a.t.Helper()
	list, _ := json.Marshal(models)
	a.post(a.hub, "/admin/models/alias", fmt.Sprintf(`{"name":%q,"models":%s,"wait_seconds":%g}`, name, list, waitSeconds))
}

func (a aliasHouse) post(n *household.Machine, path, body string) (http.Header, string) {
	a.t.Helper()
	status, header, data := n.Post(path, body)
	if status != http.StatusOK {
		a.t.Fatalf("%s %s: %d %s", path, body, status, data)
	}
	return header, data
}

func (a aliasHouse) pause(on bool) {
	a.post(a.pc, "/admin/cluster/pause", fmt.Sprintf(`{"on":%v}`, on))
	time.Sleep(2 * time.Second)
}

var namedModel = regexp.MustCompile(`"model":"([^"]*)"`)

// expect checks that a complete response names one model everywhere, with a part of the reason.
func (a aliasHouse) expect(path, body, model, reason string) string {
	a.t.Helper()
	status, header, data := a.hub.Post(path, body)
	names := namedModel.FindAllStringSubmatch(data, -1)
	wrongBody := len(names) == 0 || slices.ContainsFunc(names, func(m []string) bool { return m[1] != model }) || strings.Contains(data, `"error":{`)
	got := header.Get("X-Tandem-Fallback")
	if status != http.StatusOK || wrongBody || header.Get("X-Tandem-Model") != model || !strings.Contains(got, reason) || (got == "") != (reason == "") {
		a.t.Errorf("%s: want %s because of %q, got %d %v %.600s", path, model, reason, status, header, data)
	}
	return data
}

func (a aliasHouse) expectChat(model, reason string) {
	a.t.Helper()
	a.expect("/v1/chat/completions", chatWith("coder", "hi", `,"max_tokens":2`), model, reason)
}

func (a aliasHouse) refused(path, body string, want int, words ...string) {
	a.t.Helper()
	status, _, data := a.hub.Post(path, body)
	if status != want || slices.ContainsFunc(words, func(w string) bool { return !strings.Contains(data, w) }) {
		a.t.Errorf("%s %.100s: %d %s, want %d with %q", path, body, status, data, want, words)
	}
}

func TestAliasOnEveryAPI(t *testing.T) {
	household.RunAlways(t, func(t *testing.T, h *household.House) {
		a := startAliasHouse(t, h, household.Spec{}, household.Spec{}, 0)
		const messages = `"messages":[{"role":"user","content":"hi"}]`
		check := func(model, reason string) {
			for path, fields := range map[string]string{
				"/v1/chat/completions": messages + `,"max_tokens":2`,
				"/v1/completions":      `"prompt":"hi","max_tokens":2`,
				"/v1/responses":        `"input":"hi","max_output_tokens":16`,
				"/v1/messages":         messages + `,"max_tokens":2`,
				"/api/chat":            messages + `,"options":{"num_predict":2}`,
				"/api/generate":        `"prompt":"hi","options":{"num_predict":2}`,
				"/completion":          `"prompt":"hi","n_predict":2`,
			} {
				for _, stream := range []bool{false, true} {
					a.expect(path, fmt.Sprintf(`{"model":"Coder:latest","stream":%v,%s}`, stream, fields), model, reason)
				}
			}
			for path, fields := range map[string]string{"/v1/messages/count_tokens": messages, "/apply-template": messages, "/tokenize": `"content":"hi"`} {
				header, got := a.post(a.hub, path, `{"model":"coder",`+fields+`}`)
				if _, want := a.post(a.hub, path, `{"model":"`+model+`",`+fields+`}`); got != want || header.Get("X-Tandem-Model") != model {
					t.Errorf("%s: %v %s, want %s", path, header, got, want)
				}
			}
			for path, want := range map[string]string{"/v1/models": `"alias_for":"` + model, "/v1/models/coder": `"alias_for":"` + model,
				"/api/tags": `"coder:latest"`, "/props?model=coder": `"model_alias":"coder"`, "/admin/models/alias": `"current":"` + model} {
				if _, got := a.hub.Get(path); !strings.Contains(got, want) {
					t.Errorf("%s lacks %s: %s", path, want, got)
				}
			}
			_, shown := a.post(a.hub, "/api/show", `{"model":"coder"}`)
			if family := map[string]string{"big": "qwen3", "tiny": "llama"}[model]; !strings.Contains(shown, `"family":"`+family) {
				t.Errorf("show does not describe %s: %.400s", model, shown)
			}
		}
		check("big", "")
		a.pause(true)
		check("tiny", "big: pc: paused")
		a.refused("/v1/chat/completions", chatWith("big", "hi", ""), http.StatusServiceUnavailable, "paused")
		a.pause(false)
		a.expectChat("big", "")

		a.post(a.hub, "/admin/cluster/settings", `{"name":"default_model","value":"coder"}`)
		time.Sleep(time.Second)
		a.expect("/completion", `{"prompt":"hi","n_predict":2}`, "big", "")
		a.post(a.hub, "/api/generate", `{"model":"coder","keep_alive":0}`)
		if _, loaded := a.hub.Get("/api/ps"); strings.Contains(loaded, `"name"`) {
			t.Errorf("after unloading the alias: %s", loaded)
		}
		a.expect("/api/generate", `{"model":"coder"}`, "big", "")
	})
}

func TestAliasCommands(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		a := startAliasHouse(t, h, household.Spec{}, household.Spec{Flags: modelFlag(t, h, "vectors", gguftest.Qwen3().Embedder())}, 0)
		a.set("search", 0, "vectors")
		if _, data := a.post(a.hub, "/v1/embeddings", `{"model":"search","input":"hi"}`); !strings.Contains(data, `"model":"vectors"`) {
			t.Errorf("embeddings: %.300s", data)
		}
		for body, want := range map[string]string{
			`{"name":"tiny","models":["big"]}`:                             "is the name of a model",
			`{"name":"x","models":["coder","tiny"]}`:                       "aliases do not nest",
			`{"name":"x","models":["big","vectors"]}`:                      "not comparable",
			`{"name":"x","models":["big","BIG:latest"]}`:                   "listed twice",
			`{"name":"x","models":["nothing"]}`:                            "`tandem models` lists them",
			`{"name":"x","models":[]}`:                                     "is required",
			`{"name":"x","models":[1]}`:                                    "a model name",
			`{"name":"x y","models":["big"]}`:                              "not a valid model name",
			`{"name":"x","models":["big"],"wait_seconds":-1}`:              "out of range",
			`{"name":"` + strings.Repeat("x", 250) + `","models":["big"]}`: "bytes shorter",
		} {
			a.refused("/admin/models/alias", body, http.StatusBadRequest, want)
		}
		a.refused("/v1/embeddings", `{"model":"coder","input":"hi"}`, http.StatusBadRequest, "big or tiny")
		a.refused("/v1/completions", `{"model":"coder","prompt":[1,2]}`, http.StatusBadRequest, "token ids")
		a.refused("/api/generate", `{"model":"coder","prompt":"hi","context":[1,2]}`, http.StatusBadRequest, "token ids")
		a.refused("/api/copy", `{"source":"tiny","destination":"coder"}`, http.StatusBadRequest, "is an alias")
		a.refused("/api/pull", `{"model":"coder","stream":false}`, http.StatusBadRequest, "is an alias")
		if status, data := a.hub.Delete("/api/delete", `{"model":"coder"}`); status != http.StatusBadRequest || !strings.Contains(data, "unalias") {
			t.Errorf("delete: %d %s", status, data)
		}

		a.pc.Shutdown()
		a.hub.Restart()
		a.expectChat("tiny", "pc")
		a.post(a.hub, "/admin/models/unalias", `{"name":"coder"}`)
		a.refused("/v1/chat/completions", chatWith("coder", "hi", ""), http.StatusNotFound)
		a.refused("/admin/models/unalias", `{"name":"coder"}`, http.StatusNotFound, "not an alias")
	})
}

func TestAliasOnOneNodeUsesEachModelsDefaults(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		a := aliasHouse{t: t, hub: startNamed(h, "hub", tinySpec(h, enginetest.Options{}, ""))}
		a.post(a.hub, "/api/create", `{"model":"long","from":"tiny","parameters":{"num_predict":5},"stream":false}`)
		a.post(a.hub, "/api/create", `{"model":"short","from":"tiny","parameters":{"num_predict":3},"stream":false}`)
		a.set("coder", 0, "long", "short")
		if data := a.expect("/v1/chat/completions", chatWith("coder", "hi", ""), "long:latest", ""); !strings.Contains(data, `"completion_tokens":5`) {
			t.Errorf("with long: %s", data)
		}
		a.hub.Delete("/api/delete", `{"model":"long"}`)
		if data := a.expect("/v1/chat/completions", chatWith("coder", "hi", ""), "short:latest", "no node has it"); !strings.Contains(data, `"completion_tokens":3`) {
			t.Errorf("with short: %s", data)
		}
		a.hub.Delete("/api/delete", `{"model":"short"}`)
		a.refused("/v1/chat/completions", chatWith("coder", "hi", ""), http.StatusNotFound, "no model of alias coder can answer")
	})
}

// A prompt of 1,000 tokens takes the PC 50 s, and a token of the response 0.1 s.
var slowPC = household.Spec{Engine: enginetest.Options{StepTime: 50 * time.Millisecond, TokenTime: 50 * time.Millisecond}}

func TestAliasFallsBackUntilTheFirstByte(t *testing.T) {
	pause := func(a aliasHouse) { a.pause(true) }
	for name, c := range map[string]struct {
		flags         string
		after         time.Duration
		fault         func(aliasHouse)
		prompt        int
		stream        bool
		model, reason string
	}{
		"paused in prefill":           {"", time.Second, pause, 1000, true, "tiny", "paused"},
		"killed in prefill":           {"", time.Second, func(a aliasHouse) { a.pc.Kill() }, 1000, true, "tiny", "pc"},
		"power cut in prefill":        {"", time.Second, func(a aliasHouse) { a.pc.CutPower() }, 1000, true, "tiny", "pc"},
		"power cut of a sleeper":      {"--sleep-after 10m", time.Second, func(a aliasHouse) { a.pc.CutPower() }, 1000, true, "tiny", "pc"},
		"paused late, without stream": {"", 20 * time.Second, pause, 1000, false, "tiny", "paused"},
		"paused after a keep-alive":   {"", 20 * time.Second, pause, 1000, true, "big", ""},
		"paused in decode":            {"", 4 * time.Second, pause, 1, true, "big", ""},
	} {
		t.Run(name, func(t *testing.T) {
			household.Run(t, func(t *testing.T, h *household.House) {
				pc := slowPC
				pc.Flags = c.flags
				a := startAliasHouse(t, h, household.Spec{}, pc, 0)
				a.expectChat("big", "")
				var request sync.WaitGroup
				request.Go(func() {
					began := time.Now()
					a.expect("/v1/messages", chatWith("coder", strings.Repeat("x", c.prompt), fmt.Sprintf(`,"max_tokens":100,"stream":%v`, c.stream)), c.model, c.reason)
					if took := time.Since(began); took < c.after || c.model == "tiny" && took > c.after+10*time.Second {
						t.Errorf("the request took %v, with a fault after %v", took, c.after)
					}
				})
				time.Sleep(c.after)
				c.fault(a)
				request.Wait()
				a.hub.AtRest()
			})
		})
	}
}

func TestAliasWaitsForAQueueOrALoadOnlyAsLongAsStated(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		pc := slowPC
		pc.Flags, pc.LoadTime = "--parallel 1", 20*time.Second
		a := startAliasHouse(t, h, household.Spec{}, pc, 5)
		a.expectChat("big", "")

		var busy sync.WaitGroup
		busy.Go(func() {
			a.hub.Post("/v1/chat/completions", chatWith("big", strings.Repeat("x", 1000), `,"max_tokens":2`))
		})
		time.Sleep(5 * time.Second)
		a.expectChat("tiny", "exceeds 5s")
		busy.Wait()
		time.Sleep(2 * time.Second)
		a.expectChat("big", "")

		a.set("coder", 0.2, "big", "tiny") // a load is estimated from the file's size
		a.pause(true)
		a.pause(false)
		a.expectChat("tiny", "(not loaded) exceeds 200ms")
		time.Sleep(25 * time.Second)
		a.expectChat("big", "")
	})
}

func TestAliasWakesANodeOnlyWithinItsWait(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		a := startAliasHouse(t, h, household.Spec{Flags: "--ctx 512"}, household.Spec{Flags: "--sleep-after 10s"}, 1)
		untilAsleep(a.pc, a.hub)
		a.hub.Get("/v1/models")
		a.post(a.hub, "/api/show", `{"model":"coder"}`)
		a.expectChat("tiny", "(asleep) exceeds 1s")
		time.Sleep(time.Minute)
		if wakes := len(a.pc.Wakes()); wakes != 0 {
			t.Errorf("the PC was woken %d times", wakes)
		}
		a.expect("/v1/chat/completions", chatWith("coder", strings.Repeat("x", 1000), `,"max_tokens":2`), "big", "") // too long for tiny

		a.set("coder", 30, "big", "tiny")
		untilAsleep(a.pc, a.hub)
		a.expectChat("big", "")
		untilAsleep(a.pc, a.hub)
		a.pc.SetUnplugged(true)
		a.expect("/v1/messages", chatWith("coder", "hi", `,"max_tokens":2,"stream":true`), "tiny", "pc has not woken within 30s")
	})
}

func TestAliasReportsWhatAModelRejects(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		a := startAliasHouse(t, h, household.Spec{Flags: "--ctx 512"}, household.Spec{}, 0)
		a.set("frugal", 0, "tiny", "big")
		long := strings.Repeat("x", 1000)
		a.refused("/v1/chat/completions", chatWith("frugal", "hi", `,"grammar":"root ::= missing"`), http.StatusBadRequest, "missing")
		a.refused("/v1/chat/completions", chatWith("frugal", strings.Repeat(long, 100), ""), http.StatusBadRequest, "context_length_exceeded", "from big")
		a.pause(true)
		a.refused("/v1/chat/completions", chatWith("frugal", long, ""), http.StatusBadRequest, "context_length_exceeded")
		a.refused("/v1/chat/completions", chatWith("coder", long, ""), http.StatusBadRequest, "context_length_exceeded", `"prompt is too long`, "from tiny", "paused")
	})
}

func TestAliasWithAnUpstream(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		var breakAfter atomic.Int32
		server := startUpstreamIn(t, h, &breakAfter)
		a := startAliasHouse(t, h, household.Spec{}, household.Spec{Flags: "--upstream v=" + server.URL}, 0)
		untilUpstreams(a.hub, true)
		a.set("coder", 0, "v/m", "tiny")
		a.expectChat("v/m", "")
		a.pause(true)
		a.expectChat("tiny", "v/m: ")
		a.pause(false)
		a.expectChat("v/m", "")
		server.Close()
		a.expectChat("tiny", "v/m: ")
		a.hub.Until("the upstream is down", func(s node.Status) bool { return !s.Upstreams[0].Up })
		a.expectChat("tiny", "v/m: ")
	})
}
