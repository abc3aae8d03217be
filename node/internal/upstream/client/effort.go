package client

import (
	"errors"
	"maps"
	"net/http"
	"regexp"

	"tandem/node/internal/contract"
)

const effortArg = "reasoning_effort"

// commonEfforts maps the standard levels of reasoning to the three that most servers know.
var commonEfforts = map[string]string{"minimal": "low", "low": "low", "medium": "medium", "high": "high", "xhigh": "high", "max": "high"}

// effortRefusal matches the errors of servers and templates that do not know a level.
var effortRefusal = regexp.MustCompile(`(?i)effort|(reasoning|thinking).level`)

func (g *generation) effort() string {
	level, _ := g.TemplateArgs[effortArg].(string)
	return level
}

// setEffort replaces the level; "" leaves it to the server.
func (g *generation) setEffort(level string) {
	g.TemplateArgs = maps.Clone(g.TemplateArgs)
	if level == "" {
		delete(g.TemplateArgs, effortArg)
	} else {
		g.TemplateArgs[effortArg] = level
	}
}

// adaptEffort chooses the nearest level of the server's template, if that is known.
func (g *generation) adaptEffort() {
	g.askedEffort = g.effort()
	if g.askedEffort != "" && g.model.parsed != nil {
		g.setEffort(g.model.parsed.Effort(g.askedEffort))
	}
}

// simplifyEffort replaces a level that the server has refused: by a common level, and then by its default.
func (g *generation) simplifyEffort() {
	next := commonEfforts[g.effort()]
	if next == g.effort() {
		next = ""
	}
	g.setEffort(next)
}

// refusesEffort also takes server errors, because llama-server reports a template's exception as one.
func refusesEffort(err error) bool {
	e, ok := errors.AsType[*contract.Error](err)
	refused := ok && (e.Status == http.StatusBadRequest || e.Code == codeFailed)
	return refused && effortRefusal.MatchString(e.Message)
}

func (g *generation) warnOfEffort() {
	switch level := g.effort(); level {
	case g.askedEffort:
	case "":
		g.warn("upstream %s has no reasoning effort %.40q: using its default", g.client.name, g.askedEffort)
	default:
		g.warn("upstream %s has no reasoning effort %.40q: using %q", g.client.name, g.askedEffort, level)
	}
}
