package chat

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"text/template"
	"text/template/parse"
	"time"

	"tandem/node/chat/jinja"
)

// text/template neither limits a render nor knows where its output came from. This file
// adds both, so that a client's text never becomes a control token and a downloaded
// template cannot exhaust the node.

// These bytes enclose the template's own text in the output. UTF-8 never contains them.
const (
	ownStart = "\xfe"
	ownEnd   = "\xff"
)

// goFormatters are the functions that can make a value grow.
var goFormatters = map[string]func(...any) string{
	"print": fmt.Sprint, "println": fmt.Sprintln, "html": template.HTMLEscaper, "js": template.JSEscaper, "urlquery": template.URLQueryEscaper,
	"printf": func(args ...any) string { return fmt.Sprintf(fmt.Sprint(args[0]), args[1:]...) },
	"json":   func(args ...any) string { return goJSON(args[0]) },
}

// Limits of a printf format: each verb can repeat an argument, and pad it to its width.
const (
	maxGoVerbs = 16
	maxGoWidth = 256
)

var (
	verbOptions = regexp.MustCompile(`%[^a-zA-Z%]*`)
	widths      = regexp.MustCompile(`\[\d+\]|\d+|\*`) // and argument indexes
)

// checkFormat refuses a printf call whose result could be far larger than its arguments. A width
// pads every field of every element, so it is allowed only for strings and numbers.
func checkFormat(format string, args ...any) error {
	if strings.Count(format, "%") > maxGoVerbs {
		return fmt.Errorf("a printf format has more than %d verbs", maxGoVerbs)
	}
	composite := slices.ContainsFunc(args, func(arg any) bool {
		kind := reflect.ValueOf(arg).Kind()
		return kind > reflect.Complex128 && kind != reflect.String
	})
	for _, width := range widths.FindAllString(strings.Join(verbOptions.FindAllString(format, -1), ""), -1) {
		if n, err := strconv.Atoi(width); width[0] != '[' && (err != nil || n > maxGoWidth || composite) {
			return fmt.Errorf("a printf format has the width or precision %.20s; allowed: up to %d, on strings and numbers", width, maxGoWidth)
		}
	}
	return nil
}

func textNode(s string) parse.Node { return &parse.TextNode{NodeType: parse.NodeText, Text: []byte(s)} }

// instrument marks the template's own text, and begins each block with an empty write, so
// that goOutput sees every loop iteration. Per-turn templates do not write to it directly,
// so they may not loop or format. defined says that list is inside a {{define}}.
func (g *goTemplate) instrument(list *parse.ListNode, defined bool) error {
	if list == nil {
		return nil
	}
	branch := func(b *parse.BranchNode) error {
		return cmp.Or(g.instrumentArg(b.Pipe), g.instrument(b.List, defined), g.instrument(b.ElseList, defined))
	}
	nodes := []parse.Node{textNode("")}
	for _, node := range list.Nodes {
		var err error
		switch n := node.(type) {
		case *parse.TextNode:
			node = textNode(ownStart + string(n.Text) + ownEnd)
		case *parse.ActionNode:
			g.actions++
			if fieldName(n.Pipe) == "Role" { // as in <|{{ .Role }}|>
				nodes, node = append(nodes, textNode(ownStart), n), textNode(ownEnd)
			}
			err = g.instrumentArg(n.Pipe)
		case *parse.IfNode:
			err = branch(&n.BranchNode)
		case *parse.WithNode:
			err = branch(&n.BranchNode)
		case *parse.RangeNode:
			if err = branch(&n.BranchNode); g.perTurn && fieldName(n.Pipe) == "" {
				err = needsMessages("range")
			}
		case *parse.TemplateNode:
			if err = g.instrumentArg(n.Pipe); g.perTurn {
				err = needsMessages("template")
			} else if defined || n.Name == "" {
				err = errors.New("nested {{template}} calls are not supported; inline the inner one")
			}
		}
		if err != nil {
			return err
		}
		nodes = append(nodes, node)
	}
	list.Nodes = nodes
	return nil
}

func needsMessages(what string) error {
	return fmt.Errorf("%s is supported only in templates that use .Messages", what)
}

// fieldName returns X if the pipeline is just .X or $variable.X.
func fieldName(p *parse.PipeNode) string {
	if len(p.Cmds) != 1 || len(p.Cmds[0].Args) != 1 {
		return ""
	}
	switch n := p.Cmds[0].Args[0].(type) {
	case *parse.FieldNode:
		return strings.Join(n.Ident, ".")
	case *parse.VariableNode:
		return strings.Join(n.Ident[1:], ".")
	}
	return ""
}

// instrumentArg marks the control tokens in string literals.
func (g *goTemplate) instrumentArg(node parse.Node) (err error) {
	switch n := node.(type) {
	case *parse.PipeNode:
		for _, c := range n.Cmds {
			if format, ok := c.Args[min(1, len(c.Args)-1)].(*parse.StringNode); ok && c.Args[0].String() == "printf" {
				err = cmp.Or(err, checkFormat(format.Text))
			}
			for _, arg := range c.Args {
				err = cmp.Or(err, g.instrumentArg(arg))
			}
		}
	case *parse.ChainNode:
		return g.instrumentArg(n.Node)
	case *parse.IdentifierNode:
		if g.perTurn && goFormatters[n.Ident] != nil {
			return needsMessages(n.Ident)
		}
	case *parse.StringNode:
		var b strings.Builder
		for _, s := range g.controls.segments(jinja.Foreign(validText(n.Text))) {
			if s.Plain { // exactly the control tokens
				s.Text = ownStart + s.Text + ownEnd
			}
			b.WriteString(s.Text)
		}
		n.Text = b.String()
	}
	return err
}

// goOutput collects one render and enforces its limits.
type goOutput struct {
	ctx      context.Context
	left     jinja.Limits
	deadline time.Time
	b        strings.Builder
}

func newGoOutput(ctx context.Context, l jinja.Limits) *goOutput {
	l = cmp.Or(l, jinja.DefaultLimits())
	return &goOutput{ctx: ctx, left: l, deadline: time.Now().Add(l.Time)}
}

func (o *goOutput) spend(bytes int) error {
	o.left.Steps--
	o.left.Bytes -= bytes
	switch {
	case o.left.Bytes < 0 || o.left.Output < 0:
		return &jinja.Error{Kind: jinja.Exhausted, Reason: "it produces too much text"}
	case o.left.Steps < 0 || time.Now().After(o.deadline):
		return &jinja.Error{Kind: jinja.Exhausted, Reason: "it runs for too long"}
	}
	return o.ctx.Err()
}

func (o *goOutput) Write(p []byte) (int, error) {
	o.left.Output -= len(p)
	if err := o.spend(len(p)); err != nil {
		return 0, err
	}
	return o.b.Write(p)
}

// funcs returns goFormatters, charged for their input before they run and for their result.
func (o *goOutput) funcs() template.FuncMap {
	funcs := template.FuncMap{}
	for name, format := range goFormatters {
		funcs[name] = func(args ...any) (string, error) {
			uses := 1
			if name == "printf" && len(args) > 0 {
				format := fmt.Sprint(args[0])
				if err := checkFormat(format, args[1:]...); err != nil {
					return "", err
				}
				uses = strings.Count(format, "%")
			}
			for _, arg := range args {
				if err := o.spend(max(uses, 1) * len(fmt.Sprint(arg))); err != nil {
					return "", err
				}
			}
			text := format(args...)
			return text, o.spend(len(text))
		}
	}
	return funcs
}

// text removes the marks. Everything outside them is foreign.
func (o *goOutput) text() jinja.Text {
	var pieces []jinja.Text
	for rest := o.b.String(); rest != ""; {
		var foreign, own string
		foreign, rest, _ = strings.Cut(rest, ownStart)
		own, rest, _ = strings.Cut(rest, ownEnd)
		pieces = append(pieces, jinja.Foreign(validText(foreign)), jinja.Own(validText(own)))
	}
	return jinja.Join(pieces)
}
